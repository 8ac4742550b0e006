"""The rows that hold a wrapped key: the scan for a rewrapping pass, and the writes of apply.

See docs/internals/catalog.md, "Master keys".
"""

from collections.abc import Iterable, Iterator
from copy import replace
from typing import Any, Final

from sos.base.crypto.key_wrapping import KeyWrapper, WrappedKey
from sos.catalog.rules import view as writes
from sos.catalog.schema import keys
from sos.catalog.schema.all_tables import CREDENTIAL_TABLES, SECRETS
from sos.catalog.schema.commands import RewrapKeys
from sos.catalog.schema.security.master_keys import MasterKeyState, RewrappedRow, plain_secret
from sos.catalog.schema.security.secret_fields import DATA_KEY, SECRET_KEY, Secret
from sos.catalog.schema.tables import MASTER_KEYS, TABLES_BY_PREFIX
from sos.catalog.store.reading.row_reader import RowReader
from sos.catalog.store.writing.writer import Handlers, RowWriter

# A batch is computed and applied on Raft's event loop, and takes a few milliseconds there.
_SCANNED_ROWS_MAX: Final = 1000
_REWRAPPED_ROWS_MAX: Final = 200
# A rule accepts the secret of a ``PutRow`` only under the current key (see ``secret_refusal``).
SECRET_OF_WRITE: Final[dict[type, Secret]] = {
    writes.PutObjectRow: DATA_KEY,
    writes.AddVersionRow: DATA_KEY,
    writes.AddImage: DATA_KEY,
    writes.AddUpload: DATA_KEY,
    writes.PutAccessKey: SECRET_KEY,
}


def next_batch(reader: RowReader, state: MasterKeyState, wrapper: KeyWrapper) -> RewrapKeys:
    """Compute the next batch of the pass in ``state``. Raises: MasterKeyUnavailable, Corruption."""
    rows: list[RewrappedRow] = []
    scanned = 0
    position = None
    for row_key, value in _remaining_rows(reader, state):
        if scanned == _SCANNED_ROWS_MAX or len(rows) == _REWRAPPED_ROWS_MAX:
            position = row_key
            break
        scanned += 1
        record = _decode(row_key, value)
        old = None if record is None else SECRETS[row_key[: keys.PREFIX_BYTES]].read(record)
        if old is None or old.key_id == state.current:
            continue
        new = wrapper.wrap(state.current, plain_secret(old, wrapper))
        rows.append(RewrappedRow(row_key, _logged(old), new.ciphertext))
    return RewrapKeys(step=state.step, rows=tuple(rows), rows_scanned=scanned, position=position)


def _remaining_rows(reader: RowReader, state: MasterKeyState) -> Iterator[tuple[bytes, bytes]]:
    assert state.position is not None
    # Without a previous key, only unencrypted secrets can need wrapping.
    for table in SECRETS if state.previous else CREDENTIAL_TABLES:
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

    def note_writes(self, performed: Iterable[Any]) -> None:
        """Request another pass if a row was written with a key that is not the current one.

        A copy, a completed upload, a new version or a rollback can move such a key behind the pass.
        """
        state = self._state
        if state is None or state.is_dirty:
            return
        for write in performed:
            secret = SECRET_OF_WRITE.get(type(write))
            wrapped = None if secret is None else secret.read(write.record)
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
            prefix = row_key[: keys.PREFIX_BYTES]
            record = self._rows.read_row(row_key, _decode) if prefix in SECRETS else None
            wrapped = None if record is None else SECRETS[prefix].read(record)
            if wrapped is None or _logged(wrapped) != old:
                continue
            rewrapped = SECRETS[prefix].replaced(record, WrappedKey(write.key_id, new))
            if prefix == keys.ACCESS_KEY:
                self._rows.write_access_key(writes.PutAccessKey(rewrapped))  # This updates a cache.
            else:
                self._rows.replace(row_key, TABLES_BY_PREFIX[prefix].encode(rewrapped))


def _decode(row_key: bytes, value: bytes) -> object:
    table = TABLES_BY_PREFIX[row_key[: keys.PREFIX_BYTES]]
    return None if keys.is_pointer(row_key) else table.decode(row_key, value)


def _logged(wrapped: WrappedKey) -> bytes:
    """Return ``RewrappedRow.old``, which must not put an unencrypted secret into the log."""
    return wrapped.ciphertext if wrapped.key_id else b""
