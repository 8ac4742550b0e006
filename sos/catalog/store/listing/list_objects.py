"""Lists keys with one scan over sorted rows that seeks past each common prefix.

The cost is proportional to the entries returned and the deleted keys between them. Any transaction
with sorted cursors works.
"""

from collections.abc import Iterator
from typing import Final

from sos.catalog.schema.keys import OBJECTS, PIECE, Tree, deep_node, root_node, seek_key, successor
from sos.catalog.schema.model import Switch
from sos.catalog.schema.records import (
    CHECKSUM_BYTES,
    POSSIBLE_MARKER_STARTS,
    decode_listed,
    is_marker_row,
    unseal,
)
from sos.catalog.schema.results import KeyPage, ListedObject
from sos.catalog.schema.snapshots.history_tables import IMAGE_KEYS
from sos.catalog.store.environment import Transaction
from sos.catalog.store.reading.past_rows import differing_rows, merge_past
from sos.catalog.store.reading.seek import rows_of

SLICE_SKIPS: Final = 500  # A scan pauses after this many absent keys, which take about 1 ms.
SHORT_PAGE_SKIPS: Final = 500_000  # After this many, a page with an entry ends although not full.


def rows_from(
    transaction: Transaction, bucket_id: int, target: bytes, tree: Tree = OBJECTS
) -> Iterator[tuple[bytes, bytes, bytes]]:
    """Yield (S3 key, database key, value) for the rows of ``tree`` from ``target`` on, in order."""
    return _walk(transaction, tree, bucket_id, root_node(bucket_id, tree), b"", target)


def rows_under(
    transaction: Transaction, bucket_id: int, prefix: bytes, target: bytes, tree: Tree = OBJECTS
) -> Iterator[tuple[bytes, bytes, bytes]]:
    """Like ``rows_from``, but stop at the first key without ``prefix``.

    Raises: Corruption, so that a damaged key cannot end a listing silently.
    """
    for row in rows_from(transaction, bucket_id, target, tree):
        if not row[0].startswith(prefix):
            unseal(row[1], row[2])
            return
        yield row


def visible_rows(
    transaction: Transaction,
    bucket_id: int,
    prefix: bytes,
    target: bytes,
    switch: Switch | None,
    *,
    objects_only: bool = False,
) -> Iterator[tuple[bytes, bytes, bytes]]:
    """Like ``rows_under``, but show the past where ``switch`` says so (see ``merge_past``).

    With ``objects_only``, a key without a version may be omitted, or shown as a delete marker.
    """
    live = rows_under(transaction, bucket_id, prefix, target)
    if switch is None:
        return live
    changed = rows_under(transaction, bucket_id, prefix, target, IMAGE_KEYS)
    if objects_only:
        changed = differing_rows(transaction, bucket_id, switch.number, prefix, changed)
    return merge_past(transaction.cursor(), bucket_id, switch, live, changed)


def common_prefix(row: tuple[bytes, bytes, bytes], prefix: bytes, delimiter: bytes) -> bytes | None:
    """Return the common prefix of the row's key, if any. ``delimiter`` must not be empty.

    Raises: Corruption.
    """
    key, row_key, value = row
    end = key.find(delimiter, len(prefix))
    if end < 0:
        return None
    unseal(row_key, value)
    return key[: end + len(delimiter)]


def _walk(
    transaction: Transaction, tree: Tree, bucket_id: int, node: bytes, lead: bytes, rest: bytes
) -> Iterator[tuple[bytes, bytes, bytes]]:
    """Yield the rows of a node and its children, depth first.

    ``lead`` is the part of the key that leads to this node.
    """
    node_bytes = len(node)
    for row_key, value in rows_of(transaction, node, seek_key(node, rest)):
        piece = row_key[node_bytes:]
        if len(piece) <= PIECE:
            yield lead + piece, row_key, value
            continue
        unseal(row_key, value)
        below = lead + piece[:PIECE]
        in_target = rest.startswith(piece[:PIECE])
        yield from _walk(
            transaction,
            tree,
            bucket_id,
            deep_node(bucket_id, below, tree),
            below,
            rest[PIECE:] if in_target else b"",
        )


def scan_keys(
    transaction: Transaction,
    bucket_id: int,
    *,
    prefix: str,
    delimiter: str,
    after: str,
    limit: int,
    is_inside: bool = False,
    switch: Switch | None = None,
) -> Iterator[KeyPage]:
    """Yield the page of the first ``limit`` keys and common prefixes after ``after``, in slices.

    Each result is the page so far, and only the last one is not ``is_partial``. A key whose current
    version is a delete marker is ignored, also for common prefixes. ``is_inside`` means that the
    common prefix of ``after`` has not been listed yet.
    """
    objects: list[ListedObject] = []
    found: list[tuple[bytes, bytes, bytes]] = []  # Not decoded yet.
    common_prefixes: list[str] = []

    def page(last: bytes | None, *, truncated: bool, is_partial: bool = False) -> KeyPage:
        objects.extend(decode_listed(found))
        found.clear()
        return KeyPage(
            objects=objects,
            common_prefixes=common_prefixes,
            last=None if last is None else last.decode(),
            truncated=truncated,
            is_partial=is_partial,
        )

    start = prefix.encode()
    cut = delimiter.encode()
    target = first_target(start, b"" if is_inside else cut, after.encode()) if limit > 0 else None
    last: bytes | None = None
    truncated = False
    left = limit
    skipped = 0
    while target is not None:
        rows = visible_rows(transaction, bucket_id, start, target, switch, objects_only=True)
        target = None
        for row in rows:
            if row[2].startswith(POSSIBLE_MARKER_STARTS, CHECKSUM_BYTES) and is_marker_row(row[2]):
                unseal(row[1], row[2])
                skipped += 1
                if skipped % SLICE_SKIPS:
                    continue
                if truncated := may_end_page(limit, left, skipped):
                    break
                yield page(row[0], truncated=True, is_partial=True)
                continue
            if truncated := not left:
                break
            left -= 1
            if cut and (last := common_prefix(row, start, cut)) is not None:
                common_prefixes.append(last.decode())
                target = successor(last)
                break
            last = row[0]
            found.append(row)
    yield page(last, truncated=truncated)


def may_end_page(limit: int, left: int, skipped: int) -> bool:
    """Return whether a page with room for ``left`` entries may end among absent keys.

    An empty page never does, because clients take it for a missing folder. A short page rarely
    does, because Hadoop takes a folder's marker without a second entry for an empty folder.
    """
    return not left or (left < limit and skipped >= SHORT_PAGE_SKIPS)


def first_target(prefix: bytes, delimiter: bytes, after: bytes) -> bytes | None:
    """Return where the scan starts: after ``after``, or after its common prefix if it has one."""
    if not after or after < prefix:
        return prefix
    if delimiter and after.startswith(prefix):
        end = after.find(delimiter, len(prefix))
        if end >= 0:
            return successor(after[: end + len(delimiter)])
    return after + b"\x00"
