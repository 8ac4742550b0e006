"""A request for each admin operation that is not a GET, by its name in the audit log."""

from typing import NamedTuple

from tests.support.s3.audit_cases import HIDDEN


class Case(NamedTuple):
    body: dict  # ``$bucket``, ``$hold`` and ``$access_key`` name something that exists.
    runs: bool = True  # False if success needs more than one plain node, or would disturb it.


_BUCKET = {"bucket": "$bucket"}
_NAME = {"name": "$bucket"}
_HOLD = {"hold": "$hold"}
_KEY = {"access_key": "$access_key"}
_DISK = Case({"path": "/nonexistent/disk"}, runs=False)
_MIRROR = Case(_BUCKET, runs=False)
_SOURCE = _BUCKET | {"url": "http://127.0.0.1:1", "access_key": "far", "secret_key": HIDDEN}

ADMIN_CASES = {
    "account.create": Case({"name": "team"}),
    "backup.abort": Case(_HOLD),
    "backup.begin": Case({}),
    "backup.end": Case(_HOLD | {"index": 0, "size_bytes": 5}),
    "backup.narrow": Case(_HOLD | {"index": 0}),
    "backup.renew": Case(_HOLD),
    "bucket.allow_namesakes": Case(_NAME, runs=False),
    "bucket.changes.disable": Case(_NAME),
    "bucket.changes.enable": Case(_NAME | {"keep_s": 86400}),
    "bucket.create": Case({"name": "$bucket-new"}),
    "bucket.delete": Case(_NAME | {"force": True}),
    "bucket.erasure": Case(_NAME | {"enabled": False}),
    "bucket.private": Case(_NAME),
    "bucket.public": Case(_NAME | {"prefix": "site/"}),
    "bucket.quota": Case(_NAME | {"objects": 5}),
    "bulk.session": Case({}),
    "cluster.raise_level": Case({}),
    "cluster.accept_clock": Case({}),
    "cluster.rotate-key": Case({"sealed_key": HIDDEN}, runs=False),
    "cluster.set_erasure": Case({"erasure": "off", "dry_run": True}),
    "cluster.set_erasure_after": Case({"erasure_after_s": 3600}),
    "cluster.set_repair_after": Case({"repair_after_s": 3600}),
    "cluster.set_replicas": Case({"replicas": "all", "dry_run": True}),
    "compaction.start": Case({"name": "n1", "request": "ab"}, runs=False),
    "disk.add": _DISK,
    "disk.drain": _DISK,
    "disk.remove": _DISK,
    "disk.retiring": Case({"name": "n1", "is_retiring": True}, runs=False),
    "encryption.set": Case({"is_enabled": False}),
    "iam.own": Case({"actions": [{"action": "IssueAccessKey"}]}, runs=False),
    "iam.rights": Case({"kind": "user", "names": ["nobody"]}),
    "iam.run": Case({"actions": [{"action": "CreateUser", "arguments": {"UserName": "eve"}}]}),
    "issuer.check": Case({"url": "https://127.0.0.1:1", "sealed_token": HIDDEN}, runs=False),
    "key.create": Case({"name": "ci", "access": "read"}),
    "key.limit": Case(_KEY | {"access": "read"}),
    "key.revoke": Case(_KEY),
    "key.rotate": Case(_KEY),
    "key.rotate-root": Case({}, runs=False),
    "lifecycle.pause": Case(_BUCKET),
    "lifecycle.resume": Case(_BUCKET),
    "master_key.rotate": Case({}),
    "member.change": Case({"action": "remove", "name": "n2"}, runs=False),
    "mirror.add": Case(_SOURCE | {"adopt": True, "force": True}, runs=False),
    "mirror.pause": _MIRROR,
    "mirror.promote": _MIRROR,
    "mirror.remove": _MIRROR,
    "mirror.resume": _MIRROR,
    "mirror.set": Case(_SOURCE | {"bandwidth_bytes_per_s": 1}, runs=False),
    "mirror.sync": _MIRROR,
    "policy.explain": Case({"name": "nobody", "action": "s3:ListAllMyBuckets"}),
    "scrub.start": Case({"request": "ab"}),
    "task.cancel": Case({"id": "7"}, runs=False),
    "trace": Case(_BUCKET | {"trace": "ab", "stop": True}),
    "webhook.add": Case({"name": "hook", "url": f"http://127.0.0.1:1/{HIDDEN}"}, runs=False),
    "webhook.remove": Case({"name": "hook", "force": True}, runs=False),
    "webhook.test": Case({"name": "hook"}, runs=False),
}

# These can hold secrets, or say nothing about a change. Every other field must be logged.
UNLOGGED_FIELDS = {
    "backup.begin": "lease_s",
    "bucket.delete": "position",
    "cluster.rotate-key": "sealed_key",
    "iam.own": "actions",  # Each has its own line, ``iam.action``.
    "iam.rights": "kind names account",
    "iam.run": "actions",
    "issuer.check": "sealed_token",
    "key.create": "sealed_secret_key",
    "mirror.add": "secret_key sealed_secret_key ca",
    "mirror.set": "secret_key sealed_secret_key ca",
    "policy.explain": "resource is_role context",
    "scrub.start": "request",
    "trace": "access_key statuses slower_than_ms",
    "webhook.add": "url secret auth_token sealed_auth_token keep_secret",
}
