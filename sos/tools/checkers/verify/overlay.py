"""A catalog transaction that keeps its writes in memory, on top of a read-only one."""

from bisect import bisect_left, insort
from collections.abc import Iterator

from sos.base.errors import Corruption
from sos.catalog.schema.keys import describe
from sos.catalog.store.environment import Transaction


class Overlay:
    """Implements ``Transaction``. The caller ends ``base``."""

    def __init__(self, base: Transaction) -> None:
        self._base = base
        self._changes: dict[bytes, bytes | None] = {}  # None marks a deleted row.
        self._written: list[bytes] = []  # The keys that have a value in ``_changes``, sorted.

    def get(self, key: bytes, /) -> bytes | None:
        return self._changes[key] if key in self._changes else self._base.get(key)

    def put(
        self,
        key: bytes,
        value: bytes,
        dupdata: bool = True,
        overwrite: bool = True,
        append: bool = False,
    ) -> bool:
        if not overwrite and self.get(key) is not None:
            return False
        if self._changes.get(key) is None:
            insort(self._written, key)
        self._changes[key] = value
        return True

    def pop(self, key: bytes, /) -> bytes | None:
        value = self.get(key)
        if self._changes.get(key) is not None:
            del self._written[bisect_left(self._written, key)]
        self._changes[key] = None
        return value

    def cursor(self) -> _Cursor:
        return _Cursor(self)

    def id(self) -> int:
        return self._base.id()

    def commit(self) -> None:
        raise AssertionError("a verification changes nothing")

    def abort(self) -> None:
        self._changes.clear()
        self._written.clear()

    def key_from(self, start: bytes) -> bytes:
        """Return the first key at or after ``start``, or b"". Raises: Corruption."""
        at = bisect_left(self._written, start)
        candidates = self._written[at : at + 1]
        cursor = self._base.cursor()
        is_found = cursor.set_range(start)
        while is_found and self._is_deleted(cursor.key()):
            is_found = cursor.next()
        if is_found:
            if cursor.key() < start:  # A scan would never end.
                raise Corruption(f"{describe(cursor.key())}: out of order")
            candidates.append(cursor.key())
        return min(candidates, default=b"")

    def key_before(self, end: bytes) -> bytes:
        """Return the last key before ``end``, or b"". An empty ``end`` sets no limit."""
        at = bisect_left(self._written, end) if end else len(self._written)
        cursor = self._base.cursor()
        is_found = cursor.prev() if end and cursor.set_range(end) else cursor.last()
        while is_found and self._is_deleted(cursor.key()):
            is_found = cursor.prev()
        return max(self._written[at - 1] if at else b"", cursor.key() if is_found else b"")

    def _is_deleted(self, key: bytes) -> bool:
        return self._changes.get(key, b"") is None


class _Cursor:
    """Implements ``Cursor``. As in LMDB, the key is empty while there is no position."""

    def __init__(self, overlay: Overlay) -> None:
        self._overlay = overlay
        self._key = b""

    def set_range(self, key: bytes, /) -> bool:
        self._key = self._overlay.key_from(key)
        return bool(self._key)

    def key(self) -> bytes:
        return self._key

    def value(self) -> bytes:
        return (self._key and self._overlay.get(self._key)) or b""

    def next(self) -> bool:
        return self.set_range(self._key + b"\x00")

    def prev(self) -> bool:
        self._key = self._overlay.key_before(self._key)
        return bool(self._key)

    def last(self) -> bool:
        self._key = b""
        return self.prev()

    def iternext(self, keys: bool = True, values: bool = True) -> Iterator[tuple[bytes, bytes]]:
        assert keys
        assert values
        is_found = bool(self._key) or self.next()
        while is_found:
            yield self._key, self.value()
            is_found = self.next()
