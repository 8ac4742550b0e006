"""The routes that manage this cluster's mirrors. No error message quotes a URL or a key."""

from __future__ import annotations

from urllib.parse import urlsplit

from msgspec import structs

from sos.admin.audit import Audit
from sos.admin.messages import Response, json_response
from sos.admin.mirror_messages import Connection, Listing, NewMirror, Preview, Promotion, Selection
from sos.admin.routes.table import ROUTES
from sos.admin.routes.webhooks import origin_of
from sos.admin.routing import Call
from sos.admin.signing import unseal_secret
from sos.base.admin_actions import Admin


def _checked(given: Connection, call: Call) -> Connection:
    """Return the fields with a plain secret and a normalized URL. Raises: ValueError."""
    secret = given.secret_key
    if given.sealed_secret_key is not None:
        secret = unseal_secret(call.caller.secret, given.sealed_secret_key)
        if secret is None:
            raise ValueError("sealed_secret_key was not sealed with the signer's secret key")
    if (secret is None) != (given.access_key is None):
        raise ValueError("give an access key together with its secret key")
    url = None if given.url is None else _endpoint(given.url)
    return structs.replace(given, url=url, secret_key=secret)


def _endpoint(url: str) -> str:
    origin, parts = origin_of(url), urlsplit(url)
    if "@" in parts.netloc or parts.path.strip("/") or parts.query:
        raise ValueError(
            "give the source's S3 endpoint as http[s]://HOST[:PORT], without a bucket or a key"
        )
    return origin


def _audit(action: str, *arguments: str) -> Audit:
    return Audit(f"mirror.{action}", arguments=("bucket", *arguments))


@ROUTES.route(
    "GET", "/mirrors", body=Listing, needs=Admin.MIRRORS, audit=Audit("mirror.list", is_polled=True)
)
async def list_mirrors(call: Call, chosen: Listing) -> Response:
    """Return `mirrors`, as the other routes do, and in `mirrored_by` those of other clusters."""
    mirrors = await call.stores.mirrors()
    return json_response(await mirrors.describe(chosen.bucket))


@ROUTES.route(
    "GET",
    "/mirrors/protection",
    body=Preview,
    needs=Admin.MIRRORS,
    audit=Audit("mirror.preview", is_polled=True),
)
async def preview_protection(call: Call, chosen: Preview) -> Response:
    """Return `mirrors`, each with its `protection_differences` and the `changes` at its end."""
    mirrors = await call.stores.mirrors()
    return json_response(await mirrors.preview(chosen))


@ROUTES.route(
    "POST",
    "/mirrors",
    body=NewMirror,
    needs=Admin.MIRRORS,
    audit=_audit("add", "url", "access_key", "adopt", "access"),
)
async def add_mirror(call: Call, new: NewMirror) -> Response:
    """Check the required `url` and key at the source, and create the mirror."""
    if new.url is None or new.access_key is None:
        raise ValueError("a mirror needs the source's url, an access key and its secret key")
    if new.force and not new.adopt:
        raise ValueError("--force needs --adopt")
    mirrors = await call.stores.mirrors()
    added = await mirrors.add(
        new.bucket, _checked(new, call), adopts=new.adopt, is_forced=new.force
    )
    return json_response(added)


@ROUTES.route(
    "POST",
    "/mirrors/set",
    body=Connection,
    needs=Admin.MIRRORS,
    audit=_audit("set", "url", "access_key", "access"),
)
async def set_source(call: Call, new: Connection) -> Response:
    """Change the fields that are not null. Here, `*` selects only the mirrors that `*` added."""
    mirrors = await call.stores.mirrors()
    return json_response(await mirrors.set_source(new.bucket, _checked(new, call)))


@ROUTES.route("POST", "/mirrors/pause", body=Selection, needs=Admin.MIRRORS, audit=_audit("pause"))
async def pause_mirror(call: Call, chosen: Selection) -> Response:
    """Stop following the source."""
    mirrors = await call.stores.mirrors()
    return json_response(await mirrors.revise(chosen.bucket, is_paused=True))


@ROUTES.route(
    "POST", "/mirrors/resume", body=Selection, needs=Admin.MIRRORS, audit=_audit("resume")
)
async def resume_mirror(call: Call, chosen: Selection) -> Response:
    """Continue a paused mirror, or retry a stopped one."""
    mirrors = await call.stores.mirrors()
    return json_response(await mirrors.revise(chosen.bucket, is_paused=False))


@ROUTES.route("POST", "/mirrors/sync", body=Selection, needs=Admin.MIRRORS, audit=_audit("sync"))
async def sync_mirror(call: Call, chosen: Selection) -> Response:
    """Raise `revision`. Once `reached_revision` is as high, the mirror has all earlier writes."""
    mirrors = await call.stores.mirrors()
    return json_response(await mirrors.revise(chosen.bucket))


@ROUTES.route(
    "POST",
    "/mirrors/promote",
    body=Promotion,
    needs=Admin.MIRRORS,
    audit=_audit("promote", "allow_namesakes"),
)
async def promote_mirror(call: Call, chosen: Promotion) -> Response:
    """Make the bucket writable with the source's settings. `*` can leave some `refused`."""
    mirrors = await call.stores.mirrors()
    asked = Preview(chosen.bucket, chosen.allow_namesakes, "promote")
    return json_response(await mirrors.end(asked))


@ROUTES.route(
    "POST", "/mirrors/remove", body=Selection, needs=Admin.MIRRORS, audit=_audit("remove")
)
async def remove_mirror(call: Call, chosen: Selection) -> Response:
    """Like a promotion, but without the source's settings, and also during the first copy."""
    mirrors = await call.stores.mirrors()
    return json_response(await mirrors.end(Preview(chosen.bucket, command="remove")))
