"""Draws a world: two accounts with buckets, objects, identities, keys and sign-on groups."""

from dataclasses import dataclass
from random import Random

from tests.support.rights.policies import BUILT_IN, Policies, document, slash_deny
from tests.support.rights.steps import (
    ROOT,
    TEAM,
    Bucket,
    Command,
    Request,
    other_account,
    secret_of,
)

# The objects of every bucket. The users' folders are for ``${aws:username}``.
OBJECTS = (
    *("top.txt", "a/x.txt", "a/y.log", "a/b/x.txt", "b/x.txt", "/a/x.txt"),
    *("ann/x", "bob/x", "cat/x", "dan/x"),  # for ${aws:username}
    "c/a/b/x",  # In `logs*/b/*`, the wildcard of the bucket also matches the start of a key.
)
# `*//a/*` matches these keys, even in a bucket that drops leading slashes. A second policy can
# confine that grant to a folder. Only the check of "partly" needs them, so mirrors omit them.
DOUBLE_SLASH_OBJECTS = ("a//a/x", "a/b//a/x", "b//a/x", "c//a/x")
# These objects have their own ACL or owner, if the bucket allows that.
PUBLIC_OBJECT = "a/public.txt"
SHARED_OBJECT = "a/shared.txt"
FOREIGN_OBJECT = "a/foreign.txt"
MAPPED_GROUPS = ("staff", "guests")
_BLOCK_FLAGS = ("BlockPublicAcls", "IgnorePublicAcls", "BlockPublicPolicy", "RestrictPublicBuckets")
_OWNERSHIPS = ("ObjectWriter", "BucketOwnerPreferred", "BucketOwnerEnforced")
_DROP_SLASH = "<LeadingSlashConfiguration><Mode>Drop</Mode></LeadingSlashConfiguration>"


@dataclass(frozen=True)
class Identity:
    kind: str
    name: str
    account: str

    @property
    def arn(self):
        return f"arn:aws:iam::<{self.account}>:{self.kind}/{self.name}"

    def command(self, verb, rest="", stdin="", is_required=False):
        line = f"{self.kind} {verb} {self.name} {rest}".strip()
        return Command(f"{line} --account {self.account}", stdin, is_required)


@dataclass(frozen=True)
class Key:
    access_key: str
    account: str
    user: Identity | None = None
    is_limited: bool = False


class World:
    """``steps`` build the world. A node reuses no bucket name or key id, so they have the seed."""

    def __init__(self, seed, *, is_mirrored=False):
        self.seed = seed
        self.random = Random(seed)
        self.is_plain = self.chance(0.5)
        owners = self.random.choice([(ROOT, TEAM), (ROOT, TEAM), (ROOT, ROOT), (TEAM, ROOT)])
        self.buckets = [Bucket(f"data-{seed}", owners[0]), Bucket(f"logs-{seed}", owners[1])]
        self.policies = Policies(self.random, self.buckets, self.is_plain)
        home = owners[0]
        self.users = [
            Identity("user", "ann", home),
            Identity("user", "bob", home),
            Identity("user", "cat", home),
            Identity("user", "dan", other_account(home)),
        ]
        self.groups = [Identity("group", name, home) for name in ("writers", "readers")]
        self.roles = [Identity("role", "job", home), Identity("role", "workload", ROOT)]
        self.keys = []
        self.managed = [f"policy-{seed}", f"other-{seed}"]  # Each account has both.
        # The groups of each person. The last ones have the name of a policy.
        self.people = [("staff",), ("guests",), MAPPED_GROUPS, (self.managed[0],), ("read-only",)]
        self._is_mirrored = is_mirrored
        self.steps = list(self._build())

    def chance(self, probability):
        return self.random.random() < probability

    def _build(self):
        for bucket in self.buckets:
            line = f"bucket create {bucket.name} --account {bucket.account}"
            yield Command(line, is_required=True, bucket=bucket)
        # A Deny with a leading slash prevents the setting, but may follow it.
        first = self.buckets[0]
        drops_slash = self.random.choice(("never", "never", "first", "first", "after the grants"))
        if drops_slash == "first":
            yield self._drop_slash(first)
        yield from self._identities()
        yield from self._keys()
        yield from self._sign_on()
        if drops_slash == "after the grants":
            yield self._drop_slash(first)
        if drops_slash != "never" and self.chance(0.5):
            yield self.users[1].command("set-policy", "slash -", slash_deny(first))
        for bucket in self.buckets:
            yield from self._bucket(bucket)

    def _drop_slash(self, bucket):
        return Request("PUT", bucket, selector="sos-leading-slash", body=_DROP_SLASH)

    def _identities(self):
        yield Command(
            "issuer create <issuer> --audience sos --match-policy-names", is_required=True
        )
        for account in (ROOT, TEAM):
            for name in self.managed:
                line = f"policy create {name} - --account {account}"
                yield Command(line, self.policies.identity_policy())
        for group in self.groups:
            yield group.command("create", is_required=True)
        for user in self.users:
            groups = [group for group in self.groups if group.account == user.account]
            joined = "".join(f" --group {group.name}" for group in groups if self.chance(0.3))
            yield user.command("create", f"--no-key{joined}", is_required=True)
        for role, statement in zip(self.roles, self._trust_statements(), strict=True):
            yield role.command("create", "--trust -", document([statement]), is_required=True)
        for identity in (*self.groups, *self.users, *self.roles):
            for _ in range(self.random.randint(1, 2)):
                yield self.grant(identity)
        if self.chance(0.3):
            statement = {"Effect": "Allow", "Action": "iam:*", "Resource": "*"}
            yield self.users[2].command("set-policy", "iam -", document([statement]))

    def _trust_statements(self):
        yield {
            "Effect": "Allow",
            "Action": "sts:AssumeRole",
            "Principal": {"AWS": "arn:aws:iam::<root>:root"},
        }
        yield {
            "Effect": "Allow",
            "Action": "sts:AssumeRoleWithWebIdentity",
            "Principal": {"Federated": "arn:aws:iam::<root>:oidc-provider/<issuer-host>"},
            "Condition": {"StringEquals": {"<issuer-host>:aud": "sos", "<issuer-host>:sub": "job"}},
        }

    def grant(self, identity):
        kind = self.random.choice(("access", "access", "inline", "inline", "managed"))
        if kind == "access":
            return identity.command("add-access", self.policies.access_flags())
        if kind == "inline":
            return identity.command("set-policy", "own -", self.policies.identity_policy())
        return identity.command("attach", self.policy_name())

    def policy_name(self):
        return self.random.choice((*self.managed, *self.managed, *BUILT_IN))

    def _keys(self):
        for user in self.users:
            yield self._key(user.name, user.account, user)
        yield self._key(
            "narrow", self.users[0].account, self.users[0], self.policies.access_flags()
        )
        for account in (ROOT, TEAM):
            limits = self.policies.access_flags(("read", "write", "admin"))
            yield self._key(f"of{account}", account, None, limits)

    def _key(self, name, account, user, limits=""):
        key = Key(f"KEY{self.seed}{name.upper()}", account, user, is_limited=bool(limits))
        self.keys.append(key)
        verb = f"user key create {user.name}" if user else "key create"
        line = f"{verb} --account {account} --access-key {key.access_key} --secret-key-file -"
        return Command(f"{line} {limits}".strip(), secret_of(key.access_key), is_required=True)

    def _sign_on(self):
        line = "issuer enable-sign-in <issuer> --client-id console --policy-claim groups"
        yield Command(line, is_required=True)
        if self.chance(0.6):
            yield Command("issuer set <issuer> --no-match-policy-names", is_required=True)
        for group in MAPPED_GROUPS:
            yield self.mapping(f"--group {group}")
        if self.chance(0.2):
            yield self.mapping("--everyone")

    def mapping(self, who):
        return Command(f"issuer map <issuer> {who} --policy {self.policy_name()}")

    def _bucket(self, bucket):
        has_acls = self.chance(0.6)
        yield Request("DELETE", bucket, selector="publicAccessBlock", is_required=True)
        if has_acls:
            yield self.ownership(bucket, _OWNERSHIPS[:2])
        for key in OBJECTS if self._is_mirrored else OBJECTS + DOUBLE_SLASH_OBJECTS:
            yield Request("PUT", bucket, key, is_required=True)
        if has_acls and not self._is_mirrored:  # A mirror omits them.
            yield from self._objects_with_acls(bucket)
        if self.chance(0.25):
            yield self.ownership(bucket)
        if has_acls and self.chance(0.6):
            yield self.bucket_acl(bucket)
        if self.chance(0.7):
            yield self.bucket_policy(bucket)
        if self.chance(0.25):
            prefix = self.random.choice(("", " --prefix a/", " --prefix /a/"))
            yield Command(f"bucket public {bucket.name}{prefix}", bucket=bucket)
        if self.chance(0.4):
            yield self.block(bucket)

    def _objects_with_acls(self, bucket):
        guest = other_account(bucket.account)
        if self.chance(0.7):
            acl = self.random.choice(("public-read", "public-read", "authenticated-read"))
            yield Request("PUT", bucket, PUBLIC_OBJECT, headers={"x-amz-acl": acl})
        if self.chance(0.5):
            headers = {"x-amz-grant-read": f"id=<{guest}-id>"}
            yield Request("PUT", bucket, SHARED_OBJECT, headers=headers)
        if self.chance(0.5):
            headers = {"x-amz-grant-write": f"id=<{guest}-id>"}
            yield Request("PUT", bucket, selector="acl", headers=headers)
            yield Request("PUT", bucket, FOREIGN_OBJECT, account=guest)
            yield Request("PUT", bucket, selector="acl", headers={"x-amz-acl": "private"})

    def ownership(self, bucket, choices=_OWNERSHIPS):
        rule = f"<Rule><ObjectOwnership>{self.random.choice(choices)}</ObjectOwnership></Rule>"
        body = f"<OwnershipControls>{rule}</OwnershipControls>"
        return Request("PUT", bucket, selector="ownershipControls", body=body)

    def bucket_acl(self, bucket):
        guest = f"id=<{other_account(bucket.account)}-id>"
        canned = ("private", "public-read", "public-read-write", "authenticated-read")
        choices = [{"x-amz-acl": name} for name in canned]
        choices += [{f"x-amz-grant-{name}": guest} for name in ("read", "write", "full-control")]
        return Request("PUT", bucket, selector="acl", headers=self.random.choice(choices))

    def bucket_policy(self, bucket):
        body = self.policies.bucket_policy(bucket, [*self.users, *self.roles], self._is_mirrored)
        return Request("PUT", bucket, selector="policy", body=body)

    def block(self, bucket):
        flags = "".join(f"<{name}>true</{name}>" for name in _BLOCK_FLAGS if self.chance(0.6))
        body = f"<PublicAccessBlockConfiguration>{flags}</PublicAccessBlockConfiguration>"
        return Request("PUT", bucket, selector="publicAccessBlock", body=body)
