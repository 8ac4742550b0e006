"""Every handler of the admin port, in one module for each topic.

A handler ``serves`` one of ``sos.admin.operations``, unless it is declared with ``public_get``.
Public routes must not reveal the name of a key or an object.

scripts/reference.py copies each handler's docstring to docs/reference/admin-api.md.
"""

# Importing a module declares its routes.
from sos.admin.routes import (
    backups,
    bucket_usage,
    buckets,
    compaction,
    disks,
    encryption,
    identities,
    keys,
    members,
    mirrors,
    monitoring,
    scrub,
    tasks,
    trace,
    usage,
    webhooks,
)
from sos.admin.routes.table import ROUTES

__all__ = [
    "ROUTES",
    "backups",
    "bucket_usage",
    "buckets",
    "compaction",
    "disks",
    "encryption",
    "identities",
    "keys",
    "members",
    "mirrors",
    "monitoring",
    "scrub",
    "tasks",
    "trace",
    "usage",
    "webhooks",
]
