"""Collects changes of identities into one compare-and-swap command. Pure."""

from copy import replace
from itertools import islice
from typing import Any, cast

from sos.base.crypto.key_wrapping import KeyWrapper, WrappedKey
from sos.catalog.rules.security.identities import digest_of_rows
from sos.catalog.rules.security.identity_reader import IdentityReader
from sos.catalog.rules.view import CatalogView
from sos.catalog.schema.keys import PREFIX_BYTES
from sos.catalog.schema.model import AccessKeyId, AccessKeyRecord
from sos.catalog.schema.security.identities import (
    AnyRecord,
    ChangeIdentities,
    DeletedRow,
    IdentityRecord,
    IndexEntry,
    PolicyRecord,
    ProviderRecord,
    SeenRows,
    TokenSeal,
    id_of,
)
from sos.catalog.schema.security.identity_tables import IDENTITY_INDEX, TABLE_OF, index_keys
from sos.catalog.schema.tables import MASTER_KEYS, Table


class IdentityDraft(IdentityReader):
    """A reader that also stages changes, and sees them. It lives no longer than its view.

    Apply returns ACCESS_CHANGED if anything that the draft has read, or found absent, has changed.
    The caller then starts again from a newer view.
    """

    def __init__(self, view: CatalogView) -> None:
        super().__init__(view)
        self._read_ranges: set[tuple[bytes, bytes]] = set()
        self._staged: dict[bytes, Any] = {}  # By database key. None stands for a deleted row.
        self._replaced: dict[bytes, AnyRecord | None] = {}  # The stored form of staged records.

    @property
    def has_changes(self) -> bool:
        return bool(self._staged)

    def changes(self) -> list[tuple[AnyRecord | None, AnyRecord | None]]:
        """Return each changed record as it is stored, and as it will be. None means absent."""
        return [(old, self._staged[row_key]) for row_key, old in self._replaced.items()]

    def put(self, record: AnyRecord) -> None:
        """Create or replace a record. The caller has checked that its name is free."""
        self._stage(TABLE_OF[type(record)], id_of(record), record)

    def delete(self, record: AnyRecord) -> None:
        """Delete a record. A user's keys are deleted with it."""
        if isinstance(record, IdentityRecord):
            for key in self.keys_of(record.account, record.unique_id):
                self.delete(key)
        self._stage(TABLE_OF[type(record)], id_of(record), None)

    def wrap(self, secret: bytes, wrapper: KeyWrapper) -> WrappedKey:
        """Encrypt a new secret with the current master key. Raises: MasterKeyUnavailable.

        If the cluster has no master key, the result has an empty key id and the secret in the
        clear.
        """
        state = self.view.get(MASTER_KEYS, None)
        return WrappedKey("", secret) if state is None else wrapper.wrap(state.current, secret)

    def with_secret(
        self, key: AccessKeyRecord, secret: str, wrapper: KeyWrapper
    ) -> AccessKeyRecord:
        """Return ``key`` with a new secret. Raises: MasterKeyUnavailable."""
        wrapped = self.wrap(secret.encode(), wrapper)
        if wrapped.key_id:
            return replace(key, secret_key="", sealed_secret=wrapped)
        return replace(key, secret_key=secret, sealed_secret=None)

    def command(self, signer: AccessKeyId) -> ChangeIdentities:
        """Return the staged changes as a command. The view must still be open."""
        return ChangeIdentities(
            access_key=signer,
            seen=tuple(
                SeenRows(start, end, digest_of_rows(self.view, start, end))
                for start, end in sorted(self._read_ranges)
            ),
            identities=self._staged_records(IdentityRecord),
            policies=self._staged_records(PolicyRecord),
            providers=self._staged_records(ProviderRecord),
            seals=self._staged_records(TokenSeal),
            keys=self._staged_records(AccessKeyRecord),
            deleted=tuple(
                DeletedRow(row_key[:PREFIX_BYTES], row_key[PREFIX_BYTES:].decode())
                for row_key, record in self._staged.items()
                if record is None and not row_key.startswith(IDENTITY_INDEX.prefix)
            ),
        )

    def _staged_records[Record](self, record_type: type[Record]) -> tuple[Record, ...]:
        return tuple(record for record in self._staged.values() if type(record) is record_type)

    def _stage(self, table: Table[str, Any], key: str, record: AnyRecord | None) -> None:
        """Stage a record, or its deletion for None, together with its index entries."""
        old = self._get(table, key)
        if old == record:
            return
        for index_key in index_keys(old):
            self._staged[IDENTITY_INDEX.row_key(index_key)] = None
        for index_key in index_keys(record):
            self._staged[IDENTITY_INDEX.row_key(index_key)] = IndexEntry(key)
        self._replaced.setdefault(table.row_key(key), old)
        self._staged[table.row_key(key)] = record

    def _get[Key, Record](self, table: Table[Key, Record], key: Key) -> Record | None:
        row_key = table.row_key(key)
        if row_key in self._staged:
            return cast("Record | None", self._staged[row_key])
        self._read_ranges.add((row_key, row_key + b"\x00"))
        return self.view.get(table, key)

    def _targets(self, prefix: bytes, start: bytes, limit: int | None) -> list[str]:
        """Return the ids that the index lists under ``prefix`` from ``start`` on, as staged.

        The range that was read is recorded, so that apply can detect a change in it.
        """
        first = IDENTITY_INDEX.row_key(start)
        end = IDENTITY_INDEX.row_key(prefix) + b"\xff"  # UTF-8 does not use this byte.
        unchanged = (row for row in self._entries(prefix, start) if row[0] not in self._staged)
        rows = list(islice(unchanged, limit))
        if rows and len(rows) == limit:
            end = rows[-1][0] + b"\x00"
        self._read_ranges.add((first, end))
        rows += [
            (row_key, entry.target)
            for row_key, entry in self._staged.items()
            if entry is not None and first <= row_key < end
        ]
        return [target for _, target in sorted(rows)[:limit]]
