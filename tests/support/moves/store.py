"""Builds a store that uses every feature."""

from copy import replace
from dataclasses import dataclass, field

from tests.support.cluster.encryption import SSE_S3
from tests.support.cluster.identity import allow, policy
from tests.support.cluster.objects import content
from tests.support.cluster.past_states import LONG_KEY, write_generation
from tests.support.cluster.webhooks import notify
from tests.support.moves.callers import (
    CALLERS,
    CUSTOMER_KEY_HEADERS,
    LATE_ACCOUNT,
    LATE_USER,
    Connection,
    accounts_of,
    arn,
    boto_client,
    create_callers,
    create_late_callers,
    credentials_of,
    key_of,
)
from tests.support.moves.sites import Site
from tests.support.s3.raw_client import Credentials

_BY_ACL = ("object_acls", "acl", "ownership", "public_access_block")
DENY_FOLDERS = ("deny-name", "deny-arn", "deny-account", "deny-others", "deny-except", "deny-tag")
# In these folders, these callers have access only through a grant that names them.
GRANT_FOLDERS, GRANTEES = ("allow-name", "account-acl"), {"guest", "team", LATE_ACCOUNT}
# The folders of each bucket in which access is observed, with the aspects that decide it there.
# Each folder is named for its rule, and holds the object "file".
FOLDERS = {
    "plain": {"private": ()},
    "shared": {"private": ()}
    | dict.fromkeys(("allow-all", "allow-name", *DENY_FOLDERS), ("policy",)),
    "personal": dict.fromkeys(("user-deny", "key-limit"), ("identities",)),
    "granted": dict.fromkeys(("private", "public-acl", "account-acl"), _BY_ACL),
    "blocked": {"public-acl": _BY_ACL},
    "locked": {"private": ()},
    "paused": {"private": ()},
    "teams": {"private": ("owner",)},
}
CUSTOMER_ENCRYPTED = "sse-c"
DUE_RULES = {
    "Rules": [
        {
            "ID": "due",
            "Status": "Enabled",
            "Filter": {"Prefix": "due/"},
            "Expiration": {"Date": "2020-01-01T00:00:00Z"},
        }
    ]
}


@dataclass(frozen=True)
class Store:
    """Where the data is now."""

    site: Site
    session: Credentials  # Temporary credentials from the first site.
    # The present name of each bucket, by its name in ``FOLDERS``.
    names: dict[str, str] = field(default_factory=lambda: {name: name for name in FOLDERS})

    def renamed(self, suffix):
        return replace(self, names={first: f"{now}-{suffix}" for first, now in self.names.items()})

    def owners(self):
        """Return the account of each bucket, by the bucket's present name."""
        rows = self.site.run("bucket", "list")
        return {row["name"]: row["account"] for row in rows if row["name"] in self.names.values()}


def run_as(site, caller, *words):
    """Run a command that uses the S3 port."""
    return site.run(*words, "--endpoint", site.node.endpoint, key=key_of(caller))


def build_store(sites, program, *, webhook_url, issuer_url):
    """Return a store that nodes of ``program`` have written. Its site is stopped."""
    site = sites.new_site()
    site.program = program
    site.start()
    create_callers(site)
    create_late_callers(site)
    site.run("webhook", "create", "events", webhook_url)
    boto_client(site, "iam").create_open_id_connect_provider(Url=issuer_url, ClientIDList=["sos"])
    clients = {owner: boto_client(site, caller=owner) for owner in ("root", "team")}
    for bucket, folders in FOLDERS.items():
        s3 = clients["team" if bucket == "teams" else "root"]
        s3.create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=bucket == "locked")
        for folder in folders:
            s3.put_object(Bucket=bucket, Key=f"{folder}/file", Body=folder, Tagging="class=secret")
    for add in (_objects, _policy, _user_deny, _acls, _locks, _past, _lifecycle, _other_settings):
        add(site, clients["root"])
    _mirrors(site, sites.new_site())
    site.run("encryption", "enable")  # Most of the objects above stay in clear.
    site.run("backup", "create", sites.new_path("backup"), "--no-encryption")
    session = credentials_of(boto_client(site, "sts", "allowed").get_session_token())
    sites.stop_all()
    return Store(site, session)


def _objects(site, s3):
    write_generation(s3, "plain", "clear", ContentType="text/csv", CacheControl="no-cache")
    s3.put_object(Bucket="plain", Key="odd/ä +%&?", Body=b"odd", ChecksumAlgorithm="SHA256")
    s3.copy_object(Bucket="plain", Key="copy", CopySource="plain/parts")
    write_generation(s3, "personal", "encrypted", **SSE_S3)
    with Connection(site, "root") as root:
        body = content("sse-c", 20_000)
        root.succeed("PUT", "personal", CUSTOMER_ENCRYPTED, headers=CUSTOMER_KEY_HEADERS, body=body)
    for key in ("unfinished", LONG_KEY):
        where = {"Bucket": "personal", "Key": key}
        upload = s3.create_multipart_upload(**where, **SSE_S3)["UploadId"]
        s3.upload_part(**where, UploadId=upload, PartNumber=1, Body=content(key, 20_000))


def _policy(site, s3):
    def statement(effect, folder, actions=("Get", "Put", "Delete"), **fields):
        names = [f"s3:{action}Object" for action in actions]
        if "NotPrincipal" not in fields:
            fields.setdefault("Principal", "*")
        return allow(names, f"arn:aws:s3:::shared/{folder}/*", Effect=effect, **fields)

    accounts = accounts_of(site)
    root = accounts["root"]
    others = [arn(accounts["team"]), arn(accounts[LATE_ACCOUNT])]
    denied = [arn(root, name) for name in ("user/denied", f"user/{LATE_USER}", "role/job")]
    is_foreign = {"StringNotEquals": {"aws:PrincipalAccount": root["number"]}}
    is_secret = {"StringEquals": {"s3:ExistingObjectTag/class": "secret"}}
    exempt = [arn(root), arn(root, "user/allowed")]
    document = policy(
        statement("Allow", "allow-all", ["Get"]),
        statement("Allow", "allow-name", Principal={"AWS": [arn(root, "user/guest"), *others]}),
        statement("Deny", "deny-name", Principal={"AWS": denied}),
        statement("Deny", "deny-arn", Condition={"ArnEquals": {"aws:PrincipalArn": denied}}),
        statement("Allow", "deny-account"),
        statement("Deny", "deny-account", Principal={"AWS": others}),
        statement("Allow", "deny-others"),
        statement("Deny", "deny-others", Condition=is_foreign),
        statement("Deny", "deny-except", NotPrincipal={"AWS": exempt}),
        statement("Deny", "deny-tag", ["Get"], Principal={"AWS": denied}, Condition=is_secret),
    )
    s3.delete_public_access_block(Bucket="shared")
    s3.put_bucket_policy(Bucket="shared", Policy=document)


def _user_deny(site, _):
    """Deny a folder through a group, which no other site has."""
    iam = boto_client(site, "iam")
    document = policy(allow("s3:*", "arn:aws:s3:::personal/user-deny/*", Effect="Deny"))
    managed = iam.create_policy(PolicyName="restricted", PolicyDocument=document)["Policy"]
    iam.create_group(GroupName="interns")
    iam.attach_group_policy(GroupName="interns", PolicyArn=managed["Arn"])
    iam.add_user_to_group(GroupName="interns", UserName="denied")


def _acls(site, s3):
    for bucket in ("granted", "blocked"):
        controls = {"Rules": [{"ObjectOwnership": "BucketOwnerPreferred"}]}
        s3.put_bucket_ownership_controls(Bucket=bucket, OwnershipControls=controls)
        s3.delete_public_access_block(Bucket=bucket)
        s3.put_bucket_acl(Bucket=bucket, ACL="public-read")
        s3.put_object_acl(Bucket=bucket, Key="public-acl/file", ACL="public-read")
    root, team = (f"id={accounts_of(site)[name]['canonical_id']}" for name in ("root", "team"))
    s3.put_object_acl(
        Bucket="granted", Key="account-acl/file", GrantRead=team, GrantFullControl=root
    )
    block = {"IgnorePublicAcls": True}
    s3.put_public_access_block(Bucket="blocked", PublicAccessBlockConfiguration=block)


def _locks(_, s3):
    def put(key, body, mode=None, **lock):
        if mode:
            lock |= {"ObjectLockMode": mode, "ObjectLockRetainUntilDate": "2099-01-01T00:00:00Z"}
        s3.put_object(Bucket="locked", Key=key, Body=body, **lock)

    put("compliance", "older", "COMPLIANCE", **SSE_S3)
    put("compliance", "newer", "COMPLIANCE")
    put("held", "held", ObjectLockLegalHoldStatus="ON")
    put("deleted", "below a marker", "GOVERNANCE")
    s3.delete_object(Bucket="locked", Key="deleted")
    for caller in CALLERS:  # A version can be deleted only once, so each caller has its own.
        put(f"governance/{caller}", caller, "GOVERNANCE")
    rule = {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": 30}}
    configuration = {"ObjectLockEnabled": "Enabled", "Rule": rule}
    s3.put_object_lock_configuration(Bucket="locked", ObjectLockConfiguration=configuration)


def _past(site, s3):
    site.run("bucket", "changes", "enable", "paused")
    run_as(site, "root", "bucket", "history", "paused", "--keep", "7d")
    s3.put_bucket_versioning(Bucket="paused", VersioningConfiguration={"Status": "Enabled"})
    write_generation(s3, "paused", "first", **SSE_S3)
    run_as(site, "root", "snapshot", "create", "paused", "first")
    tags = {"TagSet": [{"Key": "class", "Value": "changed"}]}
    s3.put_object_tagging(Bucket="paused", Key="small", Tagging=tags)
    s3.put_bucket_versioning(Bucket="paused", VersioningConfiguration={"Status": "Suspended"})
    write_generation(s3, "paused", "second")
    run_as(site, "root", "snapshot", "schedule", "paused", "--every", "1d", "--keep", "3")
    run_as(site, "root", "bucket", "fork", "paused", "forked", "--snapshot", "first")


def _lifecycle(site, s3):
    site.run("lifecycle", "pause", "paused")
    s3.put_object(Bucket="paused", Key="due/file", Body=b"only the pause keeps this")
    for bucket in ("paused", "granted"):
        s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration=DUE_RULES)


def _other_settings(site, s3):
    s3.put_bucket_tagging(Bucket="shared", Tagging={"TagSet": [{"Key": "cost", "Value": "web"}]})
    cors = {"AllowedMethods": ["GET"], "AllowedOrigins": ["https://example.com"]}
    s3.put_bucket_cors(Bucket="shared", CORSConfiguration={"CORSRules": [cors]})
    rule = {
        "ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"},
        "BlockedEncryptionTypes": {"EncryptionType": ["SSE-C"]},
    }
    s3.put_bucket_encryption(Bucket="shared", ServerSideEncryptionConfiguration={"Rules": [rule]})
    website = {"IndexDocument": {"Suffix": "index.html"}}
    s3.put_bucket_website(Bucket="shared", WebsiteConfiguration=website)
    run_as(site, "root", "bucket", "drop-leading-slash", "enable", "shared")
    s3.put_object(Bucket="plain", Key="redirect", WebsiteRedirectLocation="/small")
    notify(s3, "blocked", "events")
    site.run("bucket", "quota", "shared", "--bytes", "1GiB", "--objects", "10000")
    site.run("bucket", "erasure", "shared", "disable")
    site.run("cluster", "set", "erasure-after", "2h")


def _mirrors(site, other):
    """Make the site the target of one mirror, and the source of another."""
    other.program = site.program
    other.start()
    s3 = boto_client(other)
    s3.create_bucket(Bucket="pulled")
    write_generation(s3, "pulled", "mirrored", **SSE_S3)
    for target, source, bucket in ((site, other, "pulled"), (other, site, "forked")):
        target.run("mirror", "create", bucket, "--from", source.node.endpoint)
        target.run("mirror", "wait", bucket)
        target.run("mirror", "pause", bucket)
