"""The rows that hold a wrapped key: the scan for a rewrapping pass, and the writes of apply.

See docs/internals/catalog.md, "Master keys".
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from typing import Any, Final, NamedTuple

from sos.base.key_wrapping import KeyWrapper, WrappedKey
from sos.catalog.rules import view as writes
from sos.catalog.schema import keys, records, upload_records
from sos.catalog.schema.commands import RewrapKeys
from sos.catalog.schema.feed.webhooks import WebhookRecord
from sos.catalog.schema.identities import ProviderRecord, TokenSeal, secret_of
from sos.catalog.schema.identity_tables import ACCESS_KEYS, PROVIDERS, TOKEN_SEALS
from sos.catalog.schema.master_keys import MasterKeyState, RewrappedRow, plain_secret
from sos.catalog.schema.mirror_tables import MIRRORS
from sos.catalog.schema.mirrors import MirrorRecord
from sos.catalog.schema.model import AccessKeyRecord, ObjectRecord, UploadRecord
from sos.catalog.schema.object_rows import OBJECT_TABLES, is_pointer
from sos.catalog.schema.tables import MASTER_KEYS, WEBHOOKS
from sos.catalog.store.row_reader import RowReader
from sos.catalog.store.writer import Handlers, RowWriter

# A batch is computed and applied on Raft's event loop, and takes a few milliseconds there.
_SCANNED_ROWS_MAX: Final = 1000
_REWRAPPED_ROWS_MAX: Final = 200
# These tables hold secrets, which are unencrypted if they predate the master key.
SECRET_TABLES: Final = (ACCESS_KEYS, WEBHOOKS, PROVIDERS, TOKEN_SEALS, MIRRORS)

_Secret = AccessKeyRecord | WebhookRecord | ProviderRecord | TokenSeal | MirrorRecord
_Record = _Secret | ObjectRecord | UploadRecord
# Apply accepts the new secret of a webhook, a mirror or an identity only under the current key, so
# those writes are not listed.
_RECORD_WRITES: Final = (
    writes.PutObjectRow,
    writes.AddVersionRow,
    writes.AddImage,
    writes.AddUpload,
    writes.PutAccessKey,
)


class _Table(NamedTuple):
    decode: Callable[[bytes, bytes], _Record]
    encode: Callable[[Any], bytes]


_TABLES: Final = {
    **dict.fromkeys(OBJECT_TABLES, _Table(records.decode_object, records.encode_object)),
    keys.UPLOAD: _Table(upload_records.decode_upload, upload_records.encode_upload),
    **{table.prefix: _Table(table.decode, table.encode) for table in SECRET_TABLES},
}


def next_batch(reader: RowReader, state: MasterKeyState, wrapper: KeyWrapper) -> RewrapKeys:
    """Compute the next batch of the pass in ``state``. Raises: MasterKeyUnavailable, Corruption."""
    rows: list[RewrappedRow] = []
    scanned, position = 0, None
    for row_key, value in _remaining_rows(reader, state):
        if scanned == _SCANNED_ROWS_MAX or len(rows) == _REWRAPPED_ROWS_MAX:
            position = row_key
            break
        scanned += 1
        record = _decode(row_key, value)
        old = None if record is None else _wrapped_key(record)
        if old is None or old.key_id == state.current:
            continue
        new = wrapper.wrap(state.current, plain_secret(old, wrapper))
        rows.append(RewrappedRow(row_key, _logged(old), new.ciphertext))
    return RewrapKeys(step=state.step, rows=tuple(rows), rows_scanned=scanned, position=position)


def _remaining_rows(reader: RowReader, state: MasterKeyState) -> Iterator[tuple[bytes, bytes]]:
    assert state.position is not None
    # Without a previous key, only unencrypted secrets can need wrapping.
    for table in sorted(_TABLES if state.previous else [one.prefix for one in SECRET_TABLES]):
        if state.position < keys.behind(table):
            yield from reader.scan_rows(table, max(table, state.position))


class KeyRewrapper:
    """Performs the writes of a pass, and notes the writes of other commands that it may miss."""

    def __init__(self, rows: RowWriter) -> None:
        self._rows = rows
        self._state = rows.get(MASTER_KEYS, None)

    def handlers(self) -> Handlers:
        return {
            writes.SetMasterKeys: lambda write: self._store(write.state),
            writes.RewrapRows: self._rewrap,
        }

    def note_writes(self, performed: Iterable[writes.Write]) -> None:
        """Demand another pass if a row was written with a key that is not the current one.

        A copy, a completed upload, a new version or a rollback can move such a key behind the pass.
        """
        state = self._state
        if state is None or state.is_dirty:
            return
        for write in performed:
            wrapped = _wrapped_key(write.record) if isinstance(write, _RECORD_WRITES) else None
            if wrapped is not None and wrapped.key_id != state.current:
                if state.position is None:
                    self._store(replace(state, position=b"", rows_scanned=0))
                else:
                    self._store(replace(state, is_dirty=True))
                return

    def _store(self, state: MasterKeyState) -> None:
        self._rows.replace(MASTER_KEYS.row_key(None), MASTER_KEYS.encode(state))
        self._state = state

    def _rewrap(self, write: writes.RewrapRows) -> None:
        for row_key, old, new in write.rows:
            table = _TABLES.get(row_key[: keys.PREFIX_BYTES])
            record = None if table is None else self._rows.read_row(row_key, _decode)
            wrapped = None if record is None else _wrapped_key(record)
            if table is None or record is None or wrapped is None or _logged(wrapped) != old:
                continue
            record = _with_wrapped_key(record, WrappedKey(write.key_id, new))
            if isinstance(record, AccessKeyRecord):
                self._rows.write_access_key(writes.PutAccessKey(record))  # This updates a cache.
            else:
                self._rows.replace(row_key, table.encode(record))


def _decode(row_key: bytes, value: bytes) -> _Record | None:
    table = _TABLES[row_key[: keys.PREFIX_BYTES]]
    return None if is_pointer(row_key) else table.decode(row_key, value)


def _logged(wrapped: WrappedKey) -> bytes:
    """Return ``RewrappedRow.old``, which must not put an unencrypted secret into the log."""
    return wrapped.ciphertext if wrapped.key_id else b""


def _wrapped_key(record: _Record) -> WrappedKey | None:
    """Return the part of ``record`` that belongs under a master key, if it has one."""
    if isinstance(record, WebhookRecord):
        return record.target
    if isinstance(record, MirrorRecord):
        return record.source.secret
    if not isinstance(record, (ObjectRecord, UploadRecord)):
        return secret_of(record)
    encryption = record.encryption
    if encryption is None or not encryption.key_id:  # A customer's key has no id.
        return None
    return WrappedKey(encryption.key_id, encryption.wrapped_key)


def _with_wrapped_key(record: _Record, wrapped: WrappedKey) -> _Record:
    if isinstance(record, AccessKeyRecord):
        return replace(record, secret_key="", sealed_secret=wrapped)
    if isinstance(record, WebhookRecord):
        return replace(record, target=wrapped)
    if isinstance(record, MirrorRecord):
        return replace(record, source=replace(record.source, secret=wrapped))
    if isinstance(record, TokenSeal):
        return replace(record, secret=wrapped)
    if isinstance(record, ProviderRecord):
        assert record.sign_in is not None
        return replace(record, sign_in=replace(record.sign_in, client_secret=wrapped))
    assert record.encryption is not None
    encryption = record.encryption._replace(key_id=wrapped.key_id, wrapped_key=wrapped.ciphertext)
    return replace(record, encryption=encryption)
