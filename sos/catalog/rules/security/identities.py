"""The rule that changes identities. Pure.

The rules of IAM run before the command is proposed. Apply checks that the rows which they read are
unchanged. It also maintains the index, and the revision counters that make requests with outdated
permissions fail.
"""

import hashlib
from copy import replace
from typing import Any, Final, NamedTuple

from sos.base.features import LEVEL_TEAMS, LEVEL_TRUSTED_TIME
from sos.catalog.rules.registry import rule_for
from sos.catalog.rules.security.fencing import account_of, has_other_rights
from sos.catalog.rules.security.identity_reader import identity_state
from sos.catalog.rules.view import CatalogView, Decision, DeleteRow, PutRow, Rows, Write
from sos.catalog.schema.commands import Position
from sos.catalog.schema.keys import PREFIX_BYTES
from sos.catalog.schema.model import NOBODY, AccessKeyRecord, account_number
from sos.catalog.schema.records import CHECKSUM_BYTES, unseal
from sos.catalog.schema.results import Done, Rejection
from sos.catalog.schema.security.identities import (
    AnyRecord,
    ChangeIdentities,
    IdentityKind,
    IdentityRecord,
    IdentityState,
    IndexEntry,
    ProviderRecord,
    id_of,
)
from sos.catalog.schema.security.identity_tables import (
    DELETED_HOLDERS,
    IDENTITY_INDEX,
    IDENTITY_STATE,
    TABLE_OF,
    DeletedHolders,
    holder_digest,
    index_keys,
    issuer_digest,
    secret_of,
)
from sos.catalog.schema.tables import ACCOUNTS, MASTER_KEYS, Table

_RECORD_TABLES: Final = {table.prefix: table for table in TABLE_OF.values()}
_LMDB_KEY_BYTES_MAX: Final = 511
_DELETED_HOLDERS_MAX: Final = 2000  # For each account.


class _Change(NamedTuple):
    table: Table[str, Any]
    key: str
    old: AnyRecord | None
    new: AnyRecord | None


def digest_of_rows(view: Rows, start: bytes, end: bytes) -> bytes:
    """Return the digest for ``SeenRows``. Raises: Corruption."""
    digest = hashlib.blake2b(digest_size=16)
    for row_key, stored in view.scan_rows(start[:PREFIX_BYTES], start):
        unseal(row_key, stored)  # A damaged row must not change this node's decision.
        if row_key >= end:
            break
        digest.update(stored[:CHECKSUM_BYTES])
    return digest.digest()


@rule_for(ChangeIdentities)
def decide_change_identities(
    view: CatalogView, command: ChangeIdentities, position: Position
) -> Decision:
    """Make all changes or none. After ACCESS_CHANGED, the proposer reads and decides again."""
    if not _is_well_formed(command):
        return Decision(Rejection.UNKNOWN_COMMAND)
    if account_of(view, command.access_key) in (None, NOBODY):
        return Decision(Rejection.INVALID_ACCESS_KEY)
    is_outdated = any(digest_of_rows(view, start, end) != seen for start, end, seen in command.seen)
    if is_outdated or has_other_rights(view, command.access_key):
        return Decision(Rejection.ACCESS_CHANGED)
    changes = _changes(view, command)
    for change in changes:
        if (rejection := _refusal(view, change)) is not None:
            return Decision(rejection)
    writes = _index_writes(view, changes)
    if writes is None:
        return Decision(Rejection.ACCESS_CHANGED)
    for table, key, old, new in changes:
        if new is None:
            writes.append(DeleteRow(table, key))
        else:
            writes.append(PutRow(table, key, _revised(old, new, position)))
    if any(_is_shared(change.old) for change in changes):
        state = IdentityState(epoch=identity_state(view).epoch + 1)
        writes.append(PutRow(IDENTITY_STATE, None, state))
    if view.level() >= LEVEL_TEAMS:
        writes += _deletion_writes(view, changes)
    return Decision(Done(), writes)


def _deletion_writes(view: CatalogView, changes: list[_Change]) -> list[Write]:
    """Record the names that a deletion or a renaming has freed."""
    by_account: dict[str, list[bytes]] = {}
    for _, _, old, new in changes:
        if isinstance(old, ProviderRecord) and view.level() >= LEVEL_TRUSTED_TIME:
            if not (isinstance(new, ProviderRecord) and new.name == old.name):
                by_account.setdefault("", []).append(issuer_digest(old.name))
            continue
        if isinstance(old, AccessKeyRecord) and new is None:
            label = f"key {old.access_key}"
        elif isinstance(old, IdentityRecord) and old.kind is not IdentityKind.GROUP:
            if isinstance(new, IdentityRecord) and new.name == old.name:
                continue
            label = f"{old.kind.name.lower()} {old.name}"
        else:
            continue
        by_account.setdefault(old.account, []).append(holder_digest(label))
    writes: list[Write] = []
    for account, added in by_account.items():
        earlier = view.get(DELETED_HOLDERS, account) or DeletedHolders()
        digests = (*earlier.digests, *added)[-_DELETED_HOLDERS_MAX:]
        writes.append(PutRow(DELETED_HOLDERS, account, DeletedHolders(digests)))
    return writes


def _is_well_formed(command: ChangeIdentities) -> bool:
    """Return whether the command names only rows of the identity tables."""
    readable = (*_RECORD_TABLES, IDENTITY_INDEX.prefix)
    return all(row.table in _RECORD_TABLES for row in command.deleted) and all(
        seen.start.startswith(readable) and len(seen.start) <= _LMDB_KEY_BYTES_MAX
        for seen in command.seen
    )


def _changes(view: CatalogView, command: ChangeIdentities) -> list[_Change]:
    rows: dict[tuple[Table[str, Any], str], AnyRecord | None] = {
        (_RECORD_TABLES[prefix], key): None for prefix, key in command.deleted
    }
    rows |= {(TABLE_OF[type(record)], id_of(record)): record for record in command.records}
    return [_Change(table, key, view.get(table, key), new) for (table, key), new in rows.items()]


def _refusal(view: CatalogView, change: _Change) -> Rejection | None:
    if isinstance(change.old, AccessKeyRecord) and not change.old.incarnation:
        return Rejection.ACCESS_KEY_EXISTS  # The ids of standalone keys are used only once.
    account = getattr(change.new, "account", None)
    if account and view.get(ACCOUNTS, account_number(account)) is None:
        return Rejection.NO_SUCH_ACCOUNT
    secret = secret_of(change.new)
    if secret is None or secret == secret_of(change.old):
        return None
    # Only the current master key is accepted, so a rewrapping pass cannot miss the row.
    master_keys = view.get(MASTER_KEYS, None)
    current = "" if master_keys is None else master_keys.current
    return None if secret.key_id == current else Rejection.ACCESS_CHANGED


def _index_writes(view: CatalogView, changes: list[_Change]) -> list[Write] | None:
    """Return the writes that update the index, or None if a name is taken."""
    removed = {key for c in changes for key in index_keys(c.old) - index_keys(c.new)}
    added: dict[bytes, IndexEntry] = {}
    for change in changes:
        for key in sorted(index_keys(change.new) - index_keys(change.old)):
            if key in added or (key not in removed and view.get(IDENTITY_INDEX, key) is not None):
                return None
            added[key] = IndexEntry(change.key)
    return [
        *(DeleteRow(IDENTITY_INDEX, key) for key in sorted(removed)),
        *(PutRow(IDENTITY_INDEX, key, entry) for key, entry in added.items()),
    ]


def _revised(old: AnyRecord | None, new: AnyRecord, position: Position) -> AnyRecord:
    """Return ``new`` with the numbers that signer ids and session tokens compare."""
    revision = old.revision + 1 if isinstance(old, IdentityRecord | AccessKeyRecord) else 1
    if isinstance(new, IdentityRecord):
        return replace(new, revision=revision)
    if not isinstance(new, AccessKeyRecord):
        return new
    incarnation = position.number
    if isinstance(old, AccessKeyRecord) and _credential(old) == _credential(new):
        incarnation = old.incarnation
    return replace(new, revision=revision, incarnation=incarnation)


def _credential(key: AccessKeyRecord) -> object:
    return (key.account, key.user, key.created_ms, secret_of(key))


def _is_shared(record: AnyRecord | None) -> bool:
    """Return whether a request can depend on ``record`` although its signer id does not name it."""
    if isinstance(record, IdentityRecord):
        return record.kind is IdentityKind.GROUP
    return record is not None and not isinstance(record, AccessKeyRecord)
