"""Draws policies and grants. ``probes`` has a key on each side of every prefix that they name."""

import json

from tests.support.rights.steps import ROOT, TEAM

_ARN = "arn:aws:s3:::"
_PREFIXES = ("", "", "a/", "a/", "a/b/", "b/", "/a/")
_PATTERNS = ("*.txt", "a/*.log", "?/x.txt", "*/b/*", "top.txt", "/*", "/a/*.txt")
_OBJECT_ACTIONS = ("s3:GetObject", "s3:PutObject", "s3:DeleteObject")
_ACTION_PATTERNS = ("s3:*", "s3:*", "s3:Get*", "s3:*Object")
BUILT_IN = ("read-only", "read-write", "write-only", "AmazonS3FullAccess")


class Policies:
    """With ``is_plain``, only prefixes select objects, and no statement has a condition."""

    def __init__(self, random, buckets, is_plain):
        self._random = random
        self._buckets = buckets
        self._is_plain = is_plain

    def bucket(self):
        """Prefer the first bucket, so that the statements of a world often meet."""
        return self._random.choice([self._buckets[0], *self._buckets])

    def prefix_flags(self):
        prefixes = {self._random.choice(_PREFIXES) for _ in range(self._random.randint(1, 2))}
        return "" if "" in prefixes else " ".join(f"--prefix {text}" for text in sorted(prefixes))

    def access_flags(self, levels=("read", "write")):
        level = self._random.choice(levels)
        return f"--bucket {self.bucket().name} --access {level} {self.prefix_flags()}".strip()

    def identity_policy(self, effects=None):
        effects = effects or ["Allow", *self._effects(0, 2)]
        statements = [self._statement(effect, self._bucket_pattern()) for effect in effects]
        dialect = {"Dialect": "MinIO"} if self._chance(0.15) else {}
        return document(statements, **dialect)

    def bucket_policy(self, bucket, identities, is_mirrored):
        statements = []
        for effect in self._effects(1, 3):
            statement = self._statement(effect, bucket.name)
            arns = [identity.arn for identity in self._random.sample(identities, 2)]
            accounts = [f"arn:aws:iam::<{account}>:root" for account in (ROOT, TEAM)]
            principal = self._random.choice(["*", "*", arns, arns[:1], *accounts])
            if is_mirrored and effect == "Deny" and isinstance(principal, str):
                # A mirror stops if its key cannot read every object.
                resource = f"{_ARN}{bucket.name}/{self._keys()}"
                action = self._random.choice(_OBJECT_ACTIONS[1:])
                statement = {"Effect": effect, "Action": action, "Resource": resource}
            statements.append(statement | {"Principal": {"AWS": principal}})
        return document(statements)

    def _effects(self, least, most):
        count = self._random.randint(least, most)
        return self._random.choices(("Allow", "Deny"), k=count)

    def _bucket_pattern(self):
        name = self.bucket().name
        return self._random.choice((name, name, name, name, "*", f"{name[:4]}*"))

    def _statement(self, effect, bucket):
        random = self._random
        statement = {"Effect": effect}
        if self._chance(0.15):
            prefix = random.choice(_PREFIXES)
            condition = {"Condition": {"StringLike": {"s3:prefix": f"{prefix}*"}}} if prefix else {}
            listing = {"Action": "s3:ListBucket", "Resource": _ARN + bucket}
            return statement | listing | ({} if self._is_plain else condition)
        if self._chance(0.15):
            statement["NotAction"] = random.sample([*_OBJECT_ACTIONS, "s3:ListBucket"], 2)
        elif self._chance(0.4):
            statement["Action"] = random.choice(_ACTION_PATTERNS)
        else:
            statement["Action"] = random.sample(_OBJECT_ACTIONS, random.randint(1, 3))
        resources = {f"{_ARN}{bucket}/{self._keys()}" for _ in range(random.randint(1, 2))}
        if self._chance(0.5 if effect == "Allow" else 0.15):
            resources.add(_ARN + bucket)
        statement["NotResource" if self._chance(0.12) else "Resource"] = sorted(resources)
        if not self._is_plain and self._chance(0.15):
            operator = random.choice(("IpAddress", "NotIpAddress"))
            statement["Condition"] = {operator: {"aws:SourceIp": "127.0.0.0/8"}}
        return statement

    def _keys(self):
        if self._chance(0.12):
            return "${aws:username}/*"
        if not self._is_plain and self._chance(0.4):
            return self._random.choice(_PATTERNS)
        return self._random.choice(_PREFIXES) + "*"

    def _chance(self, probability):
        return self._random.random() < probability


def document(statements, **fields):
    return json.dumps({"Version": "2012-10-17", **fields, "Statement": statements})


def slash_deny(bucket):
    """Return a policy that allows the whole bucket, except a folder with a leading slash."""
    return document(
        [
            {"Effect": "Allow", "Action": "s3:*", "Resource": f"{_ARN}{bucket.name}/*"},
            {"Effect": "Deny", "Action": "s3:*", "Resource": f"{_ARN}{bucket.name}//a/*"},
        ]
    )
