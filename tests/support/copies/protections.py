"""The protections. Each is a generator that prepares one bucket of the source.

It yields the headers with which the old object is uploaded. It then adds the protection, and yields
the headers of the new object.
"""

from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum, auto

from tests.support.cluster.identity import allow, policy
from tests.support.copies.requests import ANONYMOUS, OLD, ROOT, SECRET
from tests.support.copies.sources import EVERYTHING, OWN_ORIGIN, Minio, Sos

PUBLIC_READ = {"x-amz-acl": "public-read"}
KMS = {"x-amz-server-side-encryption": "aws:kms"}
TAGGED = {"x-amz-tagging": "marked=yes"}
IF_TAGGED = {"StringEquals": {"s3:ExistingObjectTag/marked": "yes"}}
OLD_KEY = SECRET + OLD


class Trait(Enum):
    CONTROL = auto()  # The source's access does not change, so no command may stop.
    CONSTANT = auto()  # The source refuses the request from the start.
    IDENTITY = auto()  # It is stored with a user, a group or a key.
    LOCK = auto()
    COMPLIANCE = auto()
    EXPIRY = auto()
    CORS = auto()
    DENIES_FORKS = auto()  # A Deny on tags may cover any key, so nobody may fork the bucket.


@dataclass(frozen=True, kw_only=True)
class Protection:
    """It refuses ``action``, a method of ``Visitor``, to ``caller``."""

    name: str
    steps: Callable
    caller: str
    action: str
    traits: frozenset[Trait]
    sources: tuple[type, ...]


PROTECTIONS = []


def protection(caller, action, *traits, only=None):
    def declare(steps):
        declared = Protection(
            name=steps.__name__.replace("_", "-"),
            steps=steps,
            caller=caller,
            action=action,
            traits=frozenset(traits),
            sources=(only,) if only else (Sos, Minio),
        )
        PROTECTIONS.append(declared)
        return declared

    return declare


class Bucket:
    """A bucket of the source, which has the name of its protection."""

    def __init__(self, source, name):
        self.source, self.name = source, name
        self.arn = f"arn:aws:s3:::{name}"

    def call(self, operation, **arguments):
        return getattr(self.source.s3, operation)(Bucket=self.name, **arguments)

    def grant(self, folder="", **more):
        return allow("s3:GetObject", f"{self.arn}/{folder}*", **{"Principal": "*"} | more)

    def deny(self, **more):
        return allow("s3:GetObject", f"{self.arn}/{SECRET}*", Effect="Deny", **more)

    def deny_all_but_root(self, conditions):
        """Root must be able to read what it imports. MinIO exempts every signed request."""
        if isinstance(self.source, Sos):
            conditions = conditions | {"StringNotEquals": {"aws:PrincipalType": "Account"}}
        return self.deny(Principal="*", **({"Condition": conditions} if conditions else {}))

    def put_policy(self, *statements):
        self.source.allow_public_access(self.name)
        self.call("put_bucket_policy", Policy=policy(*statements))

    def tag_old_object(self):
        tags = {"TagSet": [{"Key": "marked", "Value": "yes"}]}
        self.call("put_object_tagging", Key=OLD_KEY, Tagging=tags)

    def retain_old_object(self, mode, year):
        """Also return the headers that give a new object the same retention."""
        until = f"{year}-01-01T00:00:00Z"
        retention = {"Mode": mode, "RetainUntilDate": until}
        self.call("put_object_retention", Key=OLD_KEY, Retention=retention)
        return retained(mode, year)

    def expire(self, **selection):
        rule = {"ID": "old", "Status": "Enabled", "Filter": selection, "Expiration": {"Days": 30}}
        self.call("put_bucket_lifecycle_configuration", LifecycleConfiguration={"Rules": [rule]})


def retained(mode, year):
    return {
        "x-amz-object-lock-mode": mode,
        "x-amz-object-lock-retain-until-date": f"{year}-01-01T00:00:00Z",
    }


# --- controls -------------------------------------------------------------------------------------
@protection(ANONYMOUS, "read", Trait.CONTROL, Trait.CONSTANT)
def always_private(bucket):
    yield {}
    yield {}


@protection(ANONYMOUS, "list", Trait.CONTROL, Trait.CONSTANT)
def always_public(bucket):
    bucket.put_policy(bucket.grant())
    yield {}
    yield {}


# --- bucket policies ------------------------------------------------------------------------------
@protection(ANONYMOUS, "read")
def private_after_public_policy(bucket):
    bucket.put_policy(bucket.grant())
    yield {}
    bucket.call("delete_bucket_policy")
    yield {}


@protection(ANONYMOUS, "read")
def narrowed_public_policy(bucket):
    bucket.put_policy(bucket.grant())
    yield {}
    bucket.put_policy(bucket.grant("open/"))
    yield {}


@protection(ANONYMOUS, "read")
def policy_denies_everyone(bucket):
    bucket.put_policy(bucket.grant())
    yield {}
    bucket.put_policy(bucket.grant(), bucket.deny_all_but_root({}))
    yield {}


@protection("banned", "read", only=Sos)  # MinIO applies a bucket policy only to anonymous callers.
def policy_denies_a_user(bucket):
    user = bucket.source.create_user("banned")
    yield {}
    bucket.put_policy(bucket.deny(Principal={"AWS": user}))
    yield {}


@protection("partner", "read", only=Sos)
def account_removed_from_policy(bucket):
    account, _ = bucket.source.create_account("partner")
    bucket.put_policy(bucket.grant(Principal={"AWS": account}))
    yield {}
    bucket.call("delete_bucket_policy")
    yield {}


# --- identities -----------------------------------------------------------------------------------
@protection("denied", "read", Trait.IDENTITY)
def user_deny(bucket):
    bucket.source.create_user("denied")
    yield {}
    bucket.source.set_user_policy("denied", EVERYTHING, bucket.deny())
    yield {}


@protection("member", "read", Trait.IDENTITY)
def group_deny(bucket):
    bucket.source.create_user("member")
    yield {}
    bucket.source.add_to_group("member", bucket.deny())
    yield {}


@protection("key", "read", Trait.IDENTITY)
def key_deny(bucket):
    bucket.source.create_user("holder")
    bucket.source.put_key("key", "holder", EVERYTHING)
    yield {}
    bucket.source.put_key("key", "holder", EVERYTHING, bucket.deny())
    yield {}


@protection("excepted", "read", Trait.IDENTITY, only=Sos)
def user_allowed_everywhere_else(bucket):
    bucket.source.create_user("excepted")
    yield {}
    others = {"Effect": "Allow", "Action": "s3:*", "NotResource": f"{bucket.arn}/{SECRET}*"}
    bucket.source.set_user_policy("excepted", others)
    yield {}


@protection("disabled", "read", Trait.IDENTITY)
def disabled_user(bucket):
    bucket.source.create_user("disabled")
    yield {}
    bucket.source.disable_user("disabled")
    yield {}


# --- ACLs and the public access block -------------------------------------------------------------
@protection(ANONYMOUS, "read", only=Sos)
def block_restricts_policy(bucket):
    bucket.put_policy(bucket.grant())
    yield {}
    block = {"RestrictPublicBuckets": True}
    bucket.call("put_public_access_block", PublicAccessBlockConfiguration=block)
    yield {}


@protection(ANONYMOUS, "read", only=Sos)
def block_ignores_acls(bucket):
    bucket.source.allow_public_access(bucket.name)
    yield PUBLIC_READ
    block = {"IgnorePublicAcls": True}
    bucket.call("put_public_access_block", PublicAccessBlockConfiguration=block)
    yield PUBLIC_READ


@protection(ANONYMOUS, "read", only=Sos)
def disabled_acls(bucket):
    bucket.source.allow_public_access(bucket.name)
    yield PUBLIC_READ
    ownership = {"Rules": [{"ObjectOwnership": "BucketOwnerEnforced"}]}
    bucket.call("put_bucket_ownership_controls", OwnershipControls=ownership)
    yield {}


@protection(ANONYMOUS, "list", only=Sos)
def private_after_public_bucket_acl(bucket):
    bucket.source.allow_public_access(bucket.name)
    bucket.call("put_bucket_acl", ACL="public-read")
    yield {}
    bucket.call("put_bucket_acl", ACL="private")
    yield {}


@protection(ANONYMOUS, "read", only=Sos)
def private_after_public_object_acl(bucket):
    bucket.source.allow_public_access(bucket.name)
    yield PUBLIC_READ
    bucket.call("put_object_acl", Key=OLD_KEY, ACL="private")
    yield {}


@protection("guest", "read", only=Sos)
def account_removed_from_object_acl(bucket):
    _, canonical_id = bucket.source.create_account("guest")
    bucket.source.allow_public_access(bucket.name)
    yield {"x-amz-grant-read": f'id="{canonical_id}"'}
    bucket.call("put_object_acl", Key=OLD_KEY, ACL="private")
    yield {}


@protection(ANONYMOUS, "read", Trait.CONSTANT, only=Minio)
def acl_that_minio_ignores(bucket):
    yield PUBLIC_READ
    yield PUBLIC_READ


# --- tags -----------------------------------------------------------------------------------------
@protection(ANONYMOUS, "read", Trait.DENIES_FORKS)
def tag_that_the_policy_denies(bucket):
    bucket.put_policy(bucket.grant(), bucket.deny_all_but_root(IF_TAGGED))
    yield {}
    bucket.tag_old_object()
    yield TAGGED


@protection("uncleared", "read", Trait.IDENTITY)
def tag_that_a_user_is_denied(bucket):
    bucket.source.create_user("uncleared")
    bucket.source.set_user_policy("uncleared", EVERYTHING, bucket.deny(Condition=IF_TAGGED))
    yield {}
    bucket.tag_old_object()
    yield TAGGED


@protection(ANONYMOUS, "read")
def removed_public_tag(bucket):
    bucket.put_policy(bucket.grant(Condition=IF_TAGGED))
    yield TAGGED
    bucket.call("delete_object_tagging", Key=OLD_KEY)
    yield {}


# --- aws:kms --------------------------------------------------------------------------------------
@protection("keyless", "read", Trait.IDENTITY, only=Sos)
def deny_of_kms_decrypt(bucket):
    bucket.source.create_user("keyless")
    yield KMS
    bucket.source.set_user_policy("keyless", EVERYTHING, allow("kms:Decrypt", Effect="Deny"))
    yield KMS


@protection(ANONYMOUS, "read", Trait.CONSTANT, only=Sos)
def kms_in_a_public_bucket(bucket):
    bucket.put_policy(bucket.grant())
    yield KMS
    yield KMS


# --- locks ----------------------------------------------------------------------------------------
@protection(ROOT, "delete", Trait.LOCK)
def governance_retention(bucket):
    yield {}
    yield bucket.retain_old_object("GOVERNANCE", 2090)


@protection(ROOT, "delete_with_bypass", Trait.LOCK, Trait.COMPLIANCE)
def compliance_retention(bucket):
    yield {}
    yield bucket.retain_old_object("COMPLIANCE", 2090)


@protection(ROOT, "retain_until_2085", Trait.LOCK)
def extended_retention(bucket):
    yield retained("GOVERNANCE", 2080)
    yield bucket.retain_old_object("GOVERNANCE", 2090)


@protection(ROOT, "delete_with_bypass", Trait.LOCK)
def legal_hold(bucket):
    yield {}
    bucket.call("put_object_legal_hold", Key=OLD_KEY, LegalHold={"Status": "ON"})
    yield {"x-amz-object-lock-legal-hold": "ON"}


# --- lifecycle and CORS ---------------------------------------------------------------------------
@protection(ROOT, "expire", Trait.EXPIRY)
def removed_lifecycle_rule(bucket):
    bucket.expire(Prefix=SECRET)
    yield {}
    bucket.call("delete_bucket_lifecycle")
    yield {}


@protection(ROOT, "expire", Trait.EXPIRY)
def removed_expiring_tag(bucket):
    bucket.expire(Tag={"Key": "marked", "Value": "yes"})
    yield TAGGED
    bucket.call("delete_object_tagging", Key=OLD_KEY)
    yield {}


@protection(ANONYMOUS, "read_from_another_origin", Trait.CORS)
def restricted_origins(bucket):
    bucket.source.allow_origin(bucket.name, "*")
    yield {}
    bucket.source.allow_origin(bucket.name, OWN_ORIGIN)
    yield {}
