"""The routes that manage this cluster's mirrors. No error message quotes a URL or a key."""

from functools import partial
from urllib.parse import urlsplit

from msgspec import structs

from sos.admin.operations import mirrors as ops
from sos.admin.operations.webhooks import origin_of
from sos.admin.routes.table import ROUTES
from sos.admin.routing import Call


def _checked(given: ops.Connection) -> ops.Connection:
    """Return the fields with a normalized URL. Raises: ValueError."""
    if (given.secret_key is None) != (given.access_key is None):
        raise ValueError("give an access key together with its secret key")
    url = None if given.url is None else _endpoint(given.url)
    return structs.replace(given, url=url)


def _endpoint(url: str) -> str:
    origin = origin_of(url)
    parts = urlsplit(url)
    if "@" in parts.netloc or parts.path.strip("/") or parts.query:
        raise ValueError(
            "give the source's S3 endpoint as http[s]://HOST[:PORT], without a bucket or a key"
        )
    return origin


@ROUTES.serves(ops.LIST_MIRRORS)
async def list_mirrors(call: Call, chosen: ops.Listing) -> ops.MirrorReply:
    """Return `mirrors`, as the other routes do, and in `mirrored_by` those of other clusters."""
    mirrors = await call.stores.mirrors()
    return await mirrors.describe(chosen.bucket)


@ROUTES.serves(ops.PREVIEW_PROTECTION)
async def preview_protection(call: Call, chosen: ops.Preview) -> ops.MirrorReply:
    """Return `mirrors`, each with its `protection_differences` and the `changes` at its end."""
    mirrors = await call.stores.mirrors()
    return await mirrors.preview(chosen)


@ROUTES.serves(ops.ADD_MIRROR)
async def add_mirror(call: Call, new: ops.NewMirror) -> ops.MirrorReply:
    """Check the required `url` and key at the source, and create the mirror."""
    if new.url is None or new.access_key is None:
        raise ValueError("a mirror needs the source's url, an access key and its secret key")
    if new.force and not new.adopt:
        raise ValueError("--force needs --adopt")
    mirrors = await call.stores.mirrors()
    return await mirrors.add(
        new.bucket,
        _checked(new),
        adopts=new.adopt,
        is_forced=new.force,
        authorize=partial(call.check_denies, ops.ADD_MIRROR.resource, new),
    )


@ROUTES.serves(ops.SET_SOURCE)
async def set_source(call: Call, new: ops.Connection) -> ops.MirrorReply:
    """Change the fields that are not null. Here, `*` selects only the mirrors that `*` added."""
    mirrors = await call.stores.mirrors()
    return await mirrors.set_source(new.bucket, _checked(new))


@ROUTES.serves(ops.PAUSE_MIRROR)
async def pause_mirror(call: Call, chosen: ops.Selection) -> ops.MirrorReply:
    """Stop following the source."""
    mirrors = await call.stores.mirrors()
    return await mirrors.revise(chosen.bucket, is_paused=True)


@ROUTES.serves(ops.RESUME_MIRROR)
async def resume_mirror(call: Call, chosen: ops.Selection) -> ops.MirrorReply:
    """Continue a paused mirror, or retry a stopped one."""
    mirrors = await call.stores.mirrors()
    return await mirrors.revise(chosen.bucket, is_paused=False)


@ROUTES.serves(ops.SYNC_MIRROR)
async def sync_mirror(call: Call, chosen: ops.Selection) -> ops.MirrorReply:
    """Raise `revision`. Once `reached_revision` is as high, the mirror has all earlier writes."""
    mirrors = await call.stores.mirrors()
    return await mirrors.revise(chosen.bucket)


@ROUTES.serves(ops.PROMOTE_MIRROR)
async def promote_mirror(call: Call, chosen: ops.Promotion) -> ops.MirrorReply:
    """Make the bucket writable with the source's settings. `*` can leave some `refused`."""
    mirrors = await call.stores.mirrors()
    asked = ops.Preview(chosen.bucket, chosen.allow_namesakes, "promote")
    return await mirrors.end(asked)


@ROUTES.serves(ops.REMOVE_MIRROR)
async def remove_mirror(call: Call, chosen: ops.Selection) -> ops.MirrorReply:
    """Like a promotion, but without the source's settings, and also during the first copy."""
    mirrors = await call.stores.mirrors()
    return await mirrors.end(ops.Preview(chosen.bucket, command="remove"))
