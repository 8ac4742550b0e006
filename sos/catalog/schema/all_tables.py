"""The lists that follow from the declarations of all tables. Pure.

This module imports every module that declares a table, so no list depends on the order of imports.
"""

from __future__ import annotations

from typing import Final

from sos.catalog.schema import identity_tables, keys, mirror_tables, records  # noqa: F401
from sos.catalog.schema.bucket_aspects import Deletion
from sos.catalog.schema.feed import change_tables  # noqa: F401
from sos.catalog.schema.replicas import drop_tables, erasure_tables, holder_sets  # noqa: F401
from sos.catalog.schema.secret_fields import DATA_KEY
from sos.catalog.schema.tables import TABLES_BY_PREFIX

ALL_TABLES: Final = tuple(keys.TABLES[number] for number in sorted(keys.TABLES))

# Each record of these tables references its body.
OBJECT_TABLES: Final = tuple(
    sorted(one.prefix for one in TABLES_BY_PREFIX.values() if one.decode is records.decode_object)
)
SECRETS: Final = {one.prefix: one.secret for one in ALL_TABLES if one.secret is not None}
assert SECRETS.keys() <= TABLES_BY_PREFIX.keys(), "a rotation needs the codecs of a ``Table``"
# The secrets of these tables are unencrypted if they predate the master key.
CREDENTIAL_TABLES: Final = tuple(prefix for prefix in SECRETS if SECRETS[prefix] is not DATA_KEY)

NOT_RESTORED: Final = tuple(one.prefix for one in ALL_TABLES if not one.life.restore.is_carried)
# The order of the deletions enters the chain digest, so it must stay descending.
REMOVED_WITH_BUCKET: Final = tuple(
    TABLES_BY_PREFIX[one.prefix]
    for one in reversed(ALL_TABLES)
    if one.life.deletion is Deletion.REMOVED and not one.life.removed_by
)
