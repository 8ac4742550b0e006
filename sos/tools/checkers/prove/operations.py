"""The workloads. Each stresses one guarantee on a few keys, to expose as many bugs as possible."""

from collections.abc import Awaitable, Callable

from msgspec import Struct

from sos.tools.checkers.prove.history import NONE
from sos.tools.checkers.prove.recording import Cell, Upload
from sos.tools.checkers.prove.workload import Client

_UPLOADS_MAX = 4  # concurrent uploads per key
_PART_BYTES_MIN = 5 * 1024 * 1024  # S3's minimum for every part but the last


class Workload(Struct, frozen=True, kw_only=True):
    """A workload. ``step`` performs one client's next action.

    The clients share a cell, which is a group of ``keys`` keys. A cell is retired after ``ops_max``
    operations, because the checker's cost grows with the number of pending operations.
    """

    name: str
    keys: int
    step: Callable[[Client, Cell], Awaitable[None]]
    ops_max: int = 90
    clients_max: int = 6
    weight: float = 1.0
    every_s: float = 0.0  # the minimum interval between new cells


async def _kept(client: Client, cell: Cell) -> None:
    """Write a fresh key, maybe overwrite, delete or copy it, and then leave it alone.

    Without concurrent writes, the final read shows unambiguously whether the last write was kept.
    """
    if not cell.untouched:
        return
    key = cell.untouched.pop()
    await client.put(cell, key)
    choice = client.random.random()
    if choice < 0.25:
        await client.put(cell, key)
    elif choice < 0.6:
        await client.delete(cell, key)
    elif choice < 0.75 and cell.untouched:
        await client.copy(cell, key, cell.untouched.pop())


async def _plain(client: Client, cell: Cell) -> None:
    (key,) = cell.keys
    choice = client.random.random()
    if choice < 0.35:
        await client.put(cell, key)
    elif choice < 0.7:
        await client.get(cell, key)
    elif choice < 0.87:
        await client.head(cell, key)
    else:
        await client.delete(cell, key)


async def _create(client: Client, cell: Cell) -> None:
    """Race to create one key with If-None-Match, and delete it now and then."""
    (key,) = cell.keys
    choice = client.random.random()
    if choice < 0.6:
        await client.put(cell, key, NONE)
    elif choice < 0.8:
        await client.get(cell, key)
    else:
        await client.delete(cell, key)


async def _swap(client: Client, cell: Cell) -> None:
    """Race to replace one version with If-Match, sometimes with an outdated ETag."""
    (key,) = cell.keys
    known = cell.etags.get(key)
    old = cell.old_etags.get(key)
    choice = client.random.random()
    if known is None:
        await client.put(cell, key)
    elif choice < 0.6:
        await client.put(cell, key, known)
    elif choice < 0.75 and old is not None:
        await client.put(cell, key, old)
    elif choice < 0.95:
        await client.get(cell, key)
    else:
        await client.put(cell, key)


async def _conditional_delete(client: Client, cell: Cell) -> None:
    (key,) = cell.keys
    known = cell.etags.get(key)
    old = cell.old_etags.get(key)
    choice = client.random.random()
    if known is None or choice < 0.4:
        await client.put(cell, key)
    elif choice < 0.6:
        await client.delete(cell, key, known)
    elif choice < 0.8 and old is not None:
        await client.delete(cell, key, old)
    else:
        await client.get(cell, key)


async def _list(client: Client, cell: Cell) -> None:
    choice = client.random.random()
    key = client.random.choice(cell.keys)
    if choice < 0.35:
        await client.put(cell, key)
    elif choice < 0.5:
        await client.delete(cell, key)
    else:
        await client.list_keys(cell)


async def _copy(client: Client, cell: Cell) -> None:
    choice = client.random.random()
    source, key = client.random.sample(cell.keys, 2)
    if choice < 0.35:
        await client.put(cell, key)
    elif choice < 0.65:
        await client.copy(cell, source, key)
    elif choice < 0.95:
        await client.get(cell, key)
    else:
        await client.delete(cell, key)


async def _multipart(client: Client, cell: Cell) -> None:
    """Race to complete, abort and modify small uploads of one part."""
    (key,) = cell.keys
    choice = client.random.random()
    uploads = cell.uploads[-_UPLOADS_MAX:]
    is_any_open = any(not upload.is_closing for upload in uploads)
    if choice < 0.25 and cell.ops:
        await client.get(cell, key)
        return
    if not is_any_open or choice < 0.3:
        upload = await client.create_upload(cell, key)
        if upload is not None:
            await client.put_part(cell, upload, 1)
        return
    upload = client.random.choice(uploads)
    if not upload.newest:
        await client.put_part(cell, upload, 1)
    elif choice < 0.45:
        await client.list_parts(cell, upload, (1,))
    elif choice < 0.55:
        await client.put_part(cell, upload, 1)
    elif choice < 0.62:
        upload.is_closing = True
        await client.abort(cell, upload)
    else:
        upload.is_closing = True
        await client.complete(cell, upload)
        await client.get(cell, key)  # before another upload replaces the object


async def _large(client: Client, cell: Cell) -> None:
    """Overwrite a small object with an upload of two parts, and read it at once."""
    (key,) = cell.keys
    if cell.ops:
        return
    await client.put(cell, key)
    upload = await client.create_upload(cell, key)
    if upload is not None and await _put_both(client, cell, upload):
        await client.get(cell, key)
        await client.complete(cell, upload)
        await client.get(cell, key)


async def _put_both(client: Client, cell: Cell, upload: Upload) -> bool:
    first = await client.put_part(cell, upload, 1, _PART_BYTES_MIN)
    return first.is_ok and (await client.put_part(cell, upload, 2)).is_ok


WORKLOADS = (
    Workload(name="kept", keys=8, step=_kept, ops_max=16, clients_max=3),
    Workload(name="plain", keys=1, step=_plain, weight=1.5),
    Workload(name="create", keys=1, step=_create, weight=1.2),
    Workload(name="swap", keys=1, step=_swap, weight=1.2),
    Workload(name="conditional-delete", keys=1, step=_conditional_delete),
    Workload(name="list", keys=3, step=_list, weight=1.2),
    Workload(name="copy", keys=3, step=_copy),
    Workload(name="multipart", keys=1, step=_multipart),
    Workload(name="large", keys=1, step=_large, clients_max=1, ops_max=1, weight=0.5, every_s=20.0),
)
