"""The routes that manage access keys."""

from __future__ import annotations

from dataclasses import asdict
from typing import Annotated, Final

from msgspec import UNSET, Meta, Struct, UnsetType

from sos.admin.audit import Audit
from sos.admin.authentication import (
    ROTATE_ROOT_PATH,
    AuthPolicy,
    DirectoryAccess,
)
from sos.admin.backend import ACCESS_LEVELS, ROOT_ACCOUNT, KeyLimits, KeyRow
from sos.admin.messages import JsonObject, Response, error_response, json_response
from sos.admin.routes.table import ROUTES, NoArguments, Page
from sos.admin.routing import Call

_NAME_CHARS_MAX: Final = 64

_BucketsOrPrefixes = Annotated[
    tuple[Annotated[str, Meta(min_length=1, max_length=1024)], ...], Meta(max_length=100)
]


class NewKey(Struct, frozen=True, forbid_unknown_fields=True):
    name: Annotated[str, Meta(description="A label of at most 64 printable characters.")] = ""
    account: Annotated[str, Meta(description="The account that owns the key.")] = ROOT_ACCOUNT
    access: Annotated[
        str | UnsetType, Meta(description="`read`, `write` or `admin` (the default).")
    ] = UNSET
    read_only: Annotated[
        bool | UnsetType, Meta(description="Release 0.2.0 sends this instead of `access`.")
    ] = UNSET
    buckets: Annotated[
        _BucketsOrPrefixes, Meta(description="Limits the key to these buckets, at most 100.")
    ] = ()
    prefixes: Annotated[
        _BucketsOrPrefixes, Meta(description="Limits the key to these prefixes, at most 100.")
    ] = ()

    def __post_init__(self) -> None:
        if len(self.name) > _NAME_CHARS_MAX or not self.name.isprintable():
            raise ValueError(f"a name has at most {_NAME_CHARS_MAX} printable characters")
        if self.level not in ACCESS_LEVELS:
            raise ValueError("access must be read, write or admin")
        if self.read_only is not UNSET and self.read_only != (self.level == "read"):
            raise ValueError(f"read_only contradicts access {self.level}: give only access")

    @property
    def level(self) -> str:
        if self.access is not UNSET:
            return self.access
        return "read" if self.read_only is True else "admin"


class ExistingKey(Struct, frozen=True):
    access_key: Annotated[str, Meta(description="The id of an existing key.")]


@ROUTES.route("GET", "/keys", body=Page, audit=Audit("key.list"))
async def list_keys(call: Call, page: Page) -> Response:
    """Return one page of `keys`, without secrets. An empty page ends the listing."""
    rows = await call.keys.list_keys(page.after)
    return json_response({"keys": [_key_document(row) for row in rows]})


def _key_document(row: KeyRow) -> JsonObject:
    """Return a key in the released JSON format, which omits the root account."""
    document = asdict(row)
    del document["objects_only"]
    document["access"] = "read" if row.read_only else "write" if row.objects_only else "admin"
    if row.account == ROOT_ACCOUNT:
        del document["account"]
    return document


@ROUTES.route(
    "POST",
    "/keys",
    body=NewKey,
    audit=Audit("key.create", arguments=NewKey.__struct_fields__, result=("access_key",)),
)
async def create_key(call: Call, key: NewKey) -> Response:
    """Create an access key, and return its id and its secret."""
    limits = KeyLimits(
        name=key.name,
        read_only=key.level == "read",
        objects_only=key.level == "write",
        buckets=key.buckets,
        prefixes=key.prefixes,
        account=key.account,
    )
    pair = await call.keys.create(limits)
    return json_response(pair._asdict())


@ROUTES.route(
    "POST",
    "/keys/rotate",
    body=ExistingKey,
    audit=Audit("key.rotate", arguments=("access_key",), result=("access_key",)),
)
async def rotate_key(call: Call, key: ExistingKey) -> Response:
    """Create a key with the limits of an existing key, which stays valid until it is revoked."""
    pair = await call.keys.rotate(key.access_key)
    if pair is None:
        message = f"no such access key that can be rotated: {key.access_key}"
        if key.access_key == call.keys.root_key().access_key:
            message += " is the root key; `sos key rotate-root` replaces it"
        return error_response(404, message)
    return json_response(pair._asdict())


@ROUTES.route(
    "POST", "/keys/revoke", body=ExistingKey, audit=Audit("key.revoke", arguments=("access_key",))
)
async def revoke_key(call: Call, key: ExistingKey) -> Response:
    """Revoke an access key on every node. An unknown key gives 404."""
    if not await call.keys.revoke(key.access_key):
        return error_response(404, f"no such access key: {key.access_key}")
    is_root = key.access_key == call.keys.root_key().access_key
    return json_response({"access_key": key.access_key, "root": is_root})


@ROUTES.route(
    "POST",
    ROTATE_ROOT_PATH,
    body=NoArguments,
    audit=Audit("key.rotate-root", result=("access_key",)),
    # The rotation must also work when the root secret is lost or revoked.
    auth=AuthPolicy(accepts_cluster_key=True, directory=DirectoryAccess.ALWAYS),
)
async def rotate_root_key(call: Call, _: NoArguments) -> Response:
    """Replace the root key and return the new one. Losing to a concurrent rotation gives 409."""
    pair = await call.keys.rotate_root(call.caller.access_key or call.keys.root_key().access_key)
    if pair is None:
        return error_response(409, "another rotation of the root key came first")
    return json_response(pair._asdict())
