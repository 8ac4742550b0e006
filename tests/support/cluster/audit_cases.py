"""Requests for the admin operations that are not a GET, by their names in the audit log."""

_BUCKET = {"bucket": "$bucket"}
_NAME = {"name": "$bucket"}
_HOLD = {"hold": "$hold"}
_KEY = {"access_key": "$access_key"}

# Operations that succeed on one plain node. ``$bucket``, ``$hold`` and ``$access_key`` name
# something that exists. Every other operation has a story in ``test_audit_operations.py``.
ADMIN_CASES = {
    "account.create": {"name": "team"},
    "backup.abort": _HOLD,
    "backup.begin": {},
    "backup.end": _HOLD | {"index": 0, "size_bytes": 5},
    "backup.narrow": _HOLD | {"index": 0},
    "backup.renew": _HOLD,
    "bucket.changes.disable": _NAME,
    "bucket.changes.enable": _NAME | {"keep_s": 86400},
    "bucket.create": {"name": "$bucket-new"},
    "bucket.delete": _NAME | {"force": True},
    "bucket.erasure": _NAME | {"enabled": False},
    "bucket.private": _NAME,
    "bucket.public": _NAME | {"prefix": "site/"},
    "bucket.quota": _NAME | {"objects": 5},
    "bulk.session": {},
    "cluster.raise_level": {},
    "cluster.accept_clock": {},
    "cluster.set_erasure": {"erasure": "off", "dry_run": True},
    "cluster.set_erasure_after": {"erasure_after_s": 3600},
    "cluster.set_repair_after": {"repair_after_s": 3600},
    "cluster.set_replicas": {"replicas": "all", "dry_run": True},
    "encryption.set": {"is_enabled": False},
    "iam.rights": {"kind": "user", "names": ["outsider"]},
    "iam.run": {"actions": [{"action": "CreateUser", "arguments": {"UserName": "eve"}}]},
    "key.create": {"name": "ci", "access": "read"},
    "key.limit": _KEY | {"access": "read"},
    "key.revoke": _KEY,
    "key.rotate": _KEY,
    "lifecycle.pause": _BUCKET,
    "lifecycle.resume": _BUCKET,
    "master_key.rotate": {},
    "policy.explain": {"name": "outsider", "action": "s3:ListAllMyBuckets"},
    "scrub.start": {"request": "ab"},
    "trace": _BUCKET | {"trace": "ab", "stop": True},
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
    "webhook.add": "url secret auth_token keep_secret sealed_url sealed_secret sealed_auth_token",
}
