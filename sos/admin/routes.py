"""Every route of the admin port.

A declaration gives the method, the path, the type of the JSON body, the audit log entry and the
handler. A route requires the root secret key unless it is declared with ``public_get``. Public
routes must not reveal the name of a key or an object. The port listens on loopback by default.

scripts/reference.py copies the docstrings of handlers and the descriptions of fields to
docs/reference/admin-api.md.
"""

from __future__ import annotations

import re
from dataclasses import asdict
from typing import Annotated, Final

from msgspec import UNSET, Meta, Struct, UnsetType

from sos.admin.audit import Audit
from sos.admin.authentication import (
    DIRECTORY_SIGNER,
    ROTATE_ROOT_PATH,
    AuthPolicy,
    Barrier,
    DirectoryAccess,
)
from sos.admin.backend import ACCESS_LEVELS, ROOT_ACCOUNT, KeyLimits, KeyRow
from sos.admin.messages import JsonObject, Response, error_response, json_response
from sos.admin.routing import Call, NotInCluster, PublicCall, RouteTable, Scheduling
from sos.admin.signing import CHALLENGE_PATH
from sos.base.errors import Unavailable

ROUTES: Final = RouteTable()

_PROMETHEUS_TYPE: Final = "text/plain; version=0.0.4; charset=utf-8"
_DAMAGED_OBJECTS: Final = "damaged_objects"
_ID_BYTES_MAX: Final = 256  # short enough for a catalog lookup
_NAME_CHARS_MAX: Final = 64
_ACCOUNT_NAME: Final = re.compile(r"[A-Za-z0-9._-]{1,64}")

_BucketsOrPrefixes = Annotated[
    tuple[Annotated[str, Meta(min_length=1, max_length=1024)], ...], Meta(max_length=100)
]


class NoArguments(Struct, frozen=True, forbid_unknown_fields=True):
    """A body that must be empty."""


class Page(Struct, frozen=True):
    """Selects a page of a listing."""

    after: Annotated[
        str, Meta(description="The last `access_key` or `number` of the previous page.")
    ] = ""

    def __post_init__(self) -> None:
        if len(self.after.encode()) > _ID_BYTES_MAX:
            raise ValueError("after must be the last id of the previous page")


# --- Probes and monitoring ------------------------------------------------------------------------
@ROUTES.public_get("/healthz", Scheduling.IMMEDIATE)
async def liveness(call: PublicCall) -> Response:
    """Answer 200 while the process runs, even if the cluster has no majority."""
    return Response(status=200, body=b"ok\n")


@ROUTES.public_get("/readyz", Scheduling.COALESCED)
async def readiness(call: PublicCall) -> Response:
    """Answer 200 if a read barrier succeeds after the request has arrived, and 503 otherwise.

    The probe does not try a write or read a blob.
    """
    if await call.backend.is_ready():
        return Response(status=200, body=b"ready\n")
    return Response(status=503, body=b"not ready\n")


@ROUTES.public_get("/status", Scheduling.COALESCED)
async def status(call: PublicCall) -> Response:
    """Return the state of the cluster as this node sees it. `sos status` shows this document."""
    return json_response(await call.backend.status())


@ROUTES.public_get("/metrics", Scheduling.COALESCED)
async def metrics(call: PublicCall) -> Response:
    """Return the node's metrics in the Prometheus text format."""
    return Response(status=200, body=await call.backend.scrape(), content_type=_PROMETHEUS_TYPE)


@ROUTES.public_get(CHALLENGE_PATH)
async def challenge(call: PublicCall) -> Response:
    """Return a `challenge` with which to sign one request."""
    return json_response({"challenge": call.challenges.new()})


# --- Accounts -------------------------------------------------------------------------------------
class NewAccount(Struct, frozen=True):
    name: Annotated[
        str, Meta(description="Required: 1 to 64 letters, digits, dots, underscores or hyphens.")
    ] = ""

    def __post_init__(self) -> None:
        if not _ACCOUNT_NAME.fullmatch(self.name):
            raise ValueError(
                f"an account's name has 1 to {_NAME_CHARS_MAX} of A-Z, a-z, 0-9, . _ -"
            )


@ROUTES.route("GET", "/accounts", body=Page, audit=Audit("account.list"))
async def list_accounts(call: Call, page: Page) -> Response:
    """Return one page of `accounts`. An empty page ends the listing."""
    rows = await call.keys.list_accounts(page.after)
    return json_response({"accounts": [asdict(row) for row in rows]})


@ROUTES.route(
    "POST",
    "/accounts",
    body=NewAccount,
    audit=Audit("account.create", arguments=("name",), result=("number",)),
)
async def create_account(call: Call, account: NewAccount) -> Response:
    """Create an account and return it. An existing account is left unchanged."""
    return json_response(asdict(await call.keys.create_account(account.name)))


# --- Access keys ----------------------------------------------------------------------------------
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


# --- Membership -----------------------------------------------------------------------------------
@ROUTES.route(
    "POST",
    "/member",
    # The membership code validates this body, because the leader also receives it from other nodes.
    body=JsonObject,
    audit=Audit(
        "member.change",
        arguments=("action", "name", "address", "new", "lost"),
        result=("state",),
        is_polled=True,
    ),
    # A lost member of an older release blocks the rotation of a revoked root key. Removing that
    # member must therefore be possible without a valid root key.
    auth=AuthPolicy(barrier=Barrier.ON_LEADER, directory=DirectoryAccess.IF_ROOT_REVOKED),
)
async def change_members(call: Call, change: JsonObject) -> Response:
    """Start a membership change, or report its progress.

    Repeat the request while the `state` of the response is `working` or `unknown`. The final states
    are `done`, `already` and `refused`. The body has these fields:

    - `action`: `add`, `remove`, `replace` or `move`.
    - `name`: the node to add, remove, replace or move.
    - `new`: for `replace`, the name of the new node.
    - `address`: the node address of the new or moved node.
    - `lost`: how many blobs may be lost because only the removed member stored them (default 0).
    """
    progress = await call.backend.change_members(change, call.caller.access_key or DIRECTORY_SIGNER)
    if progress is None:
        raise NotInCluster
    return json_response(progress)


# --- Scrub ----------------------------------------------------------------------------------------
class StartScrub(Struct, frozen=True):
    request: Annotated[
        Annotated[str, Meta(pattern=r"\A[0-9a-f]{1,64}\Z")] | None,
        Meta(description="The id of a running scrub, to announce it to members that missed it."),
    ] = None


@ROUTES.public_get("/scrub", Scheduling.COALESCED)
async def scrub_progress(call: PublicCall) -> Response:
    """Report each member's scrub progress. Object names are available only from `/damaged`."""
    rows = [
        {field: value for field, value in row.items() if field != _DAMAGED_OBJECTS}
        for row in call.backend.scrub_states()
    ]
    return json_response({"nodes": rows, "taken_out": call.backend.removed_incarnations()})


@ROUTES.route("POST", "/scrub", body=StartScrub, audit=Audit("scrub.start", result=("request",)))
async def start_scrub(call: Call, scrub: StartScrub) -> Response:
    """Start a scrub on every reachable member, and return its id as `request`."""
    scrub_id = call.backend.start_scrub(scrub.request)
    if scrub_id is None:
        raise Unavailable("the cluster is not formed yet")
    return json_response({"request": scrub_id})


@ROUTES.route(
    "GET",
    "/damaged",
    body=JsonObject,
    audit=Audit("damaged.list"),
    auth=AuthPolicy(barrier=Barrier.BEST_EFFORT),
)
async def damaged_objects(call: Call, _: JsonObject) -> Response:
    """Return the damaged objects that each member has reported, by member name."""
    rows = call.backend.scrub_states()
    return json_response({row["name"]: row.get(_DAMAGED_OBJECTS, []) for row in rows})
