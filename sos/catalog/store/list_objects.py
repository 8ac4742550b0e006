"""Lists keys with one scan over sorted rows that seeks past each common prefix.

The cost is proportional to the entries returned, not to the keys skipped. Any transaction with
sorted cursors works.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from sos.catalog.schema.keys import OBJECTS, PIECE, Tree, deep_node, root_node, seek_key, successor
from sos.catalog.schema.model import Switch
from sos.catalog.schema.records import decode_listed, is_marker_row, unseal
from sos.catalog.schema.results import KeyPage
from sos.catalog.schema.snapshots.history_tables import IMAGE_KEYS
from sos.catalog.store.environment import Transaction
from sos.catalog.store.past_rows import merge_past
from sos.catalog.store.seek import rows_of

# The delete markers that one page may skip, which block the event loop for 8 ms.
MARKERS_MAX: Final = 5_000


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
    transaction: Transaction, bucket_id: int, prefix: bytes, target: bytes, switch: Switch | None
) -> Iterator[tuple[bytes, bytes, bytes]]:
    """Like ``rows_under``, but show the past where ``switch`` says so (see ``merge_past``)."""
    live = rows_under(transaction, bucket_id, prefix, target)
    if switch is None:
        return live
    changed = rows_under(transaction, bucket_id, prefix, target, IMAGE_KEYS)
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


def list_keys(
    transaction: Transaction,
    bucket_id: int,
    *,
    prefix: str,
    delimiter: str,
    after: str,
    limit: int,
    is_inside: bool = False,
    ends_inside: bool = False,
    switch: Switch | None = None,
) -> KeyPage:
    """Return the first ``limit`` keys and common prefixes after ``after``.

    A key whose current version is a delete marker is ignored, also for common prefixes.
    ``is_inside`` means that the previous page ended early at ``after``. ``ends_inside`` allows this
    page to end early within a common prefix. A caller that cannot pass that on to the next page
    leaves it False, and the scan continues until it knows whether the prefix holds a key.
    """
    found: list[tuple[bytes, bytes, bytes]] = []
    common_prefixes: list[str] = []
    if limit <= 0:
        return KeyPage(objects=[], common_prefixes=[], last=None, truncated=False)
    start = prefix.encode()
    cut = delimiter.encode()
    target = first_target(start, b"" if is_inside else cut, after.encode())
    last: bytes | None = None
    truncated = ends_early = False
    left = limit
    markers_left = MARKERS_MAX
    while target is not None:
        rows = visible_rows(transaction, bucket_id, start, target, switch)
        target = None
        for row in rows:
            key = row[0]
            if is_marker_row(row[2]):
                unseal(row[1], row[2])
                markers_left -= 1
                if markers_left < 0 and (ends_inside or not cut or key.find(cut, len(start)) < 0):
                    last = key
                    truncated = ends_early = True
                    break
                continue
            if not left:
                truncated = True
                break
            left -= 1
            if cut and (last := common_prefix(row, start, cut)) is not None:
                common_prefixes.append(last.decode())
                target = successor(last)
                break
            last = key
            found.append(row)
    return KeyPage(
        objects=decode_listed(found),
        common_prefixes=common_prefixes,
        last=None if last is None else last.decode(),
        truncated=truncated,
        ends_early=ends_early,
    )


def first_target(prefix: bytes, delimiter: bytes, after: bytes) -> bytes | None:
    """Return where the scan starts: after ``after``, or after its common prefix if it has one."""
    if not after or after < prefix:
        return prefix
    if delimiter and after.startswith(prefix):
        end = after.find(delimiter, len(prefix))
        if end >= 0:
            return successor(after[: end + len(delimiter)])
    return after + b"\x00"
