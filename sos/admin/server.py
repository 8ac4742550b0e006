"""Routes of the admin listener, in the core's loop.

`/healthz`, `/readyz`, `/status`, `/metrics` and `GET /scrub` name no key and no object, and need no proof; the listener is on
loopback unless a person says otherwise. `POST /scrub`, `POST /member`, `/damaged`, `/keys` and `/accounts` need the root secret
key (``authentication``), and are logged (``audit``).
"""

from __future__ import annotations

import json
import re
import socket
from collections.abc import Awaitable
from dataclasses import asdict, dataclass
from typing import Any, Final, NoReturn, Protocol

from sos.admin.audit import AuditLog
from sos.admin.authentication import (
    DIRECTORY_SIGNER,
    ROTATE_ROOT_PATH,
    Authenticator,
    Caller,
    Forbidden,
    RootSource,
    Unconfirmed,
)
from sos.admin.http import HttpServer, Request, Response
from sos.admin.proof import CHALLENGE_PATH, Challenges
from sos.base.clock import Clock, IdSource
from sos.base.errors import FatalStop, OutcomeUnknown, Unavailable, shortage_of

ROOT_ACCOUNT: Final = "root"  # the name of the account that is there from the start
_NO_CLUSTER: Final = "this node does not belong to a cluster yet: ask a member with --admin"
ACCESS_LEVELS: Final = ("read", "write", "admin")
_OBJECTS: Final = "damaged_objects"
_SAME_FOR_ALL: Final = ("/readyz", "/status", "/metrics", "/scrub")
_SEALED_TYPE: Final = "application/octet-stream"
_PROMETHEUS_TYPE: Final = "text/plain; version=0.0.4; charset=utf-8"


@dataclass(frozen=True, slots=True, kw_only=True)
class KeyRow:
    """An access key as it is shown: never its secret."""

    access_key: str
    root: bool
    enabled: bool
    name: str = ""
    read_only: bool = False
    objects_only: bool = False
    buckets: tuple[str, ...] = ()
    prefixes: tuple[str, ...] = ()
    account: str = ROOT_ACCOUNT  # by name


@dataclass(frozen=True, slots=True, kw_only=True)
class AccountRow:
    """An account by all that clients call it: canonical id, number, name."""

    name: str
    canonical_id: str
    number: str


@dataclass(frozen=True, slots=True, kw_only=True)
class KeyLimits:
    """What a new access key is called, and what it may do. Empty: not limited. ``account``: by any of its names."""

    name: str = ""
    read_only: bool = False
    objects_only: bool = False
    buckets: tuple[str, ...] = ()
    prefixes: tuple[str, ...] = ()
    account: str = ROOT_ACCOUNT


class Keys(RootSource, Protocol):
    """Accounts and access keys through the log. Raises: Unavailable, OutcomeUnknown."""

    async def list_accounts(self, after: str) -> list[AccountRow]:
        """Some of those after this number; an empty list ends them."""

    async def create_account(self, name: str) -> AccountRow:
        """The account of this name, made if it is not there. Raises: ValueError."""

    async def list_keys(self, after: str) -> list[KeyRow]:
        """Some of those after this id; an empty list ends them."""

    async def create(self, limits: KeyLimits) -> tuple[str, str]:
        """Raises: ValueError, if there is no such account."""

    async def rotate(self, access_key: str) -> tuple[str, str] | None:
        """A new key with the limits of an old one, which stays. None: no such key, or a root key."""

    async def rotate_root(self, replaces: str) -> tuple[str, str] | None:
        """Replace the root key ``replaces`` by a new pair. None: another rotation came first."""

    async def revoke(self, access_key: str) -> bool: ...


class _NoCluster(Exception):
    """This node belongs to none: it is starting, or waits for what only a person can give."""


class AdminHandler(Protocol):
    """What the routes ask of the core."""

    async def is_ready(self) -> bool: ...

    async def status(self) -> dict[str, Any]: ...

    async def scrape(self) -> bytes: ...

    def access_keys(self) -> Keys | None:
        """None until the node belongs to a cluster."""

    def scrub_states(self) -> list[dict[str, Any]]:
        """How the scrub of each member goes; empty until the node belongs to a cluster."""

    def taken_out(self) -> list[str]:
        """Incarnations that are no members any more because a person said so."""

    async def change_members(self, document: object, access_key: str) -> dict[str, Any] | None:
        """Where a change of the members is; asking is what keeps it going. None until the node belongs to a cluster.

        ``access_key``: the root key that signed. Raises: ValueError with one line on what is wrong.
        """

    def start_scrub(self, request: str | None) -> str | None:
        """Have all replicas read now; the id of the request, None until the node belongs to a cluster."""

    def stop_now(self, error: FatalStop) -> NoReturn:
        """End the process."""


class AdminServer:
    """Serves the routes on an inherited socket."""

    def __init__(
        self,
        handler: AdminHandler,
        *,
        listener: socket.socket,
        clock: Clock,
        ids: IdSource,
        cluster_key: str,
        directory: str,
    ) -> None:
        self._handler = handler
        self._challenges = Challenges(clock, ids)
        self._authenticator = Authenticator(
            self._challenges, cluster_key=cluster_key, directory=directory
        )
        self._audit = AuditLog(clock)
        self._server = HttpServer(
            self._serve, listener=listener, at_once=("/healthz",), shared=_SAME_FOR_ALL
        )

    async def start(self) -> None:
        await self._server.start()

    async def close(self) -> None:
        await self._server.close()

    async def _serve(self, request: Request) -> Response:
        return await self._answer(request, self._route(request))

    async def _answer(self, request: Request, work: Awaitable[Response]) -> Response:
        """The response of ``work``, or the response to its error."""
        try:
            return await work
        except FatalStop as error:
            self._handler.stop_now(error)
        except _NoCluster:
            return _json(503, {"error": _NO_CLUSTER, "needs_person": True}, ("Retry-After", "1"))
        except Unavailable as error:
            return _json(503, {"error": str(error)}, ("Retry-After", "1"))
        except OutcomeUnknown as error:
            return _json(500, {"error": f"perhaps done: {error}"})
        except OSError as error:
            if request.method not in ("GET", "HEAD") or (shortage := shortage_of(error)) is None:
                raise
            return _json(503, {"error": str(shortage)}, ("Retry-After", "1"))

    async def _route(self, request: Request) -> Response:
        method, path = request.method, request.path
        is_change = method == "POST" and path in ("/member", "/scrub")
        if is_change or path.startswith(("/damaged", "/keys", "/accounts")):
            return await self._proved(request)
        if method not in ("GET", "HEAD"):
            return _json(405, {"error": "only GET"})
        if path == "/healthz":
            return Response(status=200, body=b"ok\n")
        if path == "/readyz":
            is_ready = await self._handler.is_ready()
            if is_ready:
                return Response(status=200, body=b"ready\n")
            return Response(status=503, body=b"not ready\n", headers=(("Retry-After", "1"),))
        if path == "/status":
            return _json(200, await self._handler.status())
        if path == "/metrics":
            body = await self._handler.scrape()
            return Response(status=200, body=body, content_type=_PROMETHEUS_TYPE)
        if path == "/scrub":
            rows = [*map(_without_objects, self._handler.scrub_states())]
            return _json(200, {"nodes": rows, "taken_out": self._handler.taken_out()})
        if path == CHALLENGE_PATH:
            return _json(200, {"challenge": self._challenges.new()})
        return _json(404, {"error": "no such route"})

    async def _proved(self, request: Request) -> Response:
        """Raises: _NoCluster: this node starts, perhaps without its data, and cannot tell yet."""
        keys = self._handler.access_keys()
        if keys is None:
            raise _NoCluster
        try:
            caller = await self._authenticator.authenticate(request, keys)
        except Forbidden as error:
            self._audit.refusal(request, error, status=403)
            return _json(403, {"error": str(error)})
        except Unconfirmed as error:
            self._audit.refusal(request, error, status=503)
            return _json(503, {"error": str(error)}, ("Retry-After", "1"))
        response = await self._answer(request, self._carry_out(request, keys, caller))
        self._audit.action(request, caller, response)
        if response.status != 200:
            return response
        sealed = caller.proof.seal(response.body)
        return Response(status=200, body=sealed, content_type=_SEALED_TYPE)

    async def _carry_out(self, request: Request, keys: Keys, caller: Caller) -> Response:
        route = (request.method, request.path)
        try:
            document = _document(request.body)
            if request.path == "/scrub":
                return self._start_scrub(_scrub_request(document))
            if route == ("GET", "/damaged"):
                rows = self._handler.scrub_states()
                return _json(200, {row["name"]: row.get(_OBJECTS, []) for row in rows})
            if request.path != "/member":
                return await self._keys(keys, caller, route, document)
            answer = await self._handler.change_members(
                document, caller.access_key or DIRECTORY_SIGNER
            )
        except ValueError as error:
            return _json(400, {"error": str(error)})
        if answer is None:
            raise _NoCluster
        return _json(200, answer)

    def _start_scrub(self, request: str | None) -> Response:
        started = self._handler.start_scrub(request)
        if started is None:
            raise Unavailable("the cluster is not formed yet")
        return _json(200, {"request": started})

    async def _keys(
        self, keys: Keys, caller: Caller, route: tuple[str, str], document: dict[str, Any]
    ) -> Response:
        if route == ("GET", "/accounts"):
            rows = await keys.list_accounts(_after(document))
            return _json(200, {"accounts": [asdict(row) for row in rows]})
        if route == ("POST", "/accounts"):
            return _json(200, asdict(await keys.create_account(_account_name(document))))
        if route == ("GET", "/keys"):
            page = await keys.list_keys(_after(document))
            return _json(200, {"keys": [_shown(row) for row in page]})
        if route == ("POST", "/keys"):
            access, secret = await keys.create(_limits(document))
            return _json(200, {"access_key": access, "secret_key": secret})
        if route == ("POST", "/keys/rotate"):
            return await self._rotate(keys, _access_key(document))
        if route == ("POST", ROTATE_ROOT_PATH):
            return await self._rotate_root(keys, caller, document)
        if route == ("POST", "/keys/revoke"):
            return await self._revoke(keys, _access_key(document))
        return _json(404, {"error": "no such route"})

    async def _rotate(self, keys: Keys, access_key: str) -> Response:
        made = await keys.rotate(access_key)
        if made is None:
            error = f"no such access key that can be rotated: {access_key}"
            if access_key == keys.root_key().access_key:
                error += " is the root key; `sos key rotate-root` replaces it"
            return _json(404, {"error": error})
        return _json(200, {"access_key": made[0], "secret_key": made[1]})

    async def _rotate_root(self, keys: Keys, caller: Caller, document: dict[str, Any]) -> Response:
        """Raises: ValueError with one line on what is wrong."""
        if document:
            raise ValueError(f"unknown: {', '.join(sorted(document))}")
        made = await keys.rotate_root(caller.access_key or keys.root_key().access_key)
        if made is None:
            return _json(409, {"error": "another rotation of the root key came first"})
        return _json(200, {"access_key": made[0], "secret_key": made[1]})

    async def _revoke(self, keys: Keys, access_key: str) -> Response:
        if not await keys.revoke(access_key):
            return _json(404, {"error": f"no such access key: {access_key}"})
        is_root = access_key == keys.root_key().access_key
        return _json(200, {"access_key": access_key, "root": is_root})


_ID_BYTES_MAX: Final = 256  # within what the catalog can search for
_NAME_CHARS_MAX: Final = 64
_ACCOUNT_NAME: Final = re.compile(r"[A-Za-z0-9._-]{1,64}")
_SCRUB_REQUEST: Final = re.compile(r"[0-9a-f]{1,64}")
_LIMITS_MAX: Final = 100
_LIMIT_CHARS_MAX: Final = 1024


def _without_objects(scrub: dict[str, Any]) -> dict[str, Any]:
    """Whoever may scrape metrics may not list buckets."""
    return {field: told for field, told in scrub.items() if field != _OBJECTS}


def _shown(row: KeyRow) -> dict[str, Any]:
    """As scripts have always read it; the account only where there is another than the root one."""
    shown = asdict(row)
    del shown["objects_only"]
    shown["access"] = "read" if row.read_only else "write" if row.objects_only else "admin"
    if row.account == ROOT_ACCOUNT:
        del shown["account"]
    return shown


def _document(body: bytes) -> dict[str, Any]:
    """Raises: ValueError with one line on what is wrong."""
    try:
        document = json.loads(body or b"{}")
        json.dumps(document, ensure_ascii=False).encode()  # half a surrogate pair is no text
    except (ValueError, RecursionError):
        document = None
    if not isinstance(document, dict):
        raise ValueError("not a JSON object with texts in UTF-8")
    return document


def _access_key(document: dict[str, Any]) -> str:
    """Raises: ValueError with one line on what is wrong."""
    access_key = document.get("access_key")
    if not isinstance(access_key, str):
        raise ValueError("access_key is missing")
    return access_key


def _scrub_request(document: dict[str, Any]) -> str | None:
    """Raises: ValueError with one line on what is wrong."""
    request = document.get("request")
    if request is None or (isinstance(request, str) and _SCRUB_REQUEST.fullmatch(request)):
        return request
    raise ValueError("request is the id of an earlier one")


def _after(document: dict[str, Any]) -> str:
    """Raises: ValueError with one line on what is wrong."""
    after = document.get("after", "")
    if not isinstance(after, str) or len(after.encode()) > _ID_BYTES_MAX:
        raise ValueError("after is the last of the page before")
    return after


def _limits(document: dict[str, Any]) -> KeyLimits:
    """Raises: ValueError with one line on what is wrong."""
    known = {"name", "access", "read_only", "buckets", "prefixes", "account"}
    if unknown := sorted(document.keys() - known):
        raise ValueError(f"unknown: {', '.join(unknown)}")
    name, read_only = document.get("name", ""), document.get("read_only", False)
    if not isinstance(name, str) or len(name) > _NAME_CHARS_MAX or not name.isprintable():
        raise ValueError(f"a name has at most {_NAME_CHARS_MAX} printable characters")
    if not isinstance(read_only, bool):
        raise ValueError("read_only is true or false")
    access = document.get("access", "read" if read_only else "admin")
    if access not in ACCESS_LEVELS:
        raise ValueError("access is read, write or admin")
    if "read_only" in document and read_only != (access == "read"):
        raise ValueError(f"read_only contradicts access {access}: give only access")
    account = document.get("account", ROOT_ACCOUNT)
    if not isinstance(account, str):
        raise ValueError("account is a name")
    return KeyLimits(
        name=name,
        read_only=access == "read",
        objects_only=access == "write",
        buckets=_texts(document, "buckets"),
        prefixes=_texts(document, "prefixes"),
        account=account,
    )


def _account_name(document: dict[str, Any]) -> str:
    """Raises: ValueError with one line on what is wrong."""
    name = document.get("name")
    if not isinstance(name, str) or not _ACCOUNT_NAME.fullmatch(name):
        raise ValueError(f"an account's name has 1 to {_NAME_CHARS_MAX} of A-Z, a-z, 0-9, . _ -")
    return name


def _texts(document: dict[str, Any], name: str) -> tuple[str, ...]:
    value = document.get(name, [])
    if not isinstance(value, list) or len(value) > _LIMITS_MAX:
        raise ValueError(f"{name} is a list of at most {_LIMITS_MAX}")
    for text in value:
        if not isinstance(text, str) or not 0 < len(text) <= _LIMIT_CHARS_MAX:
            raise ValueError(f"{name}: not a text that can be one: {text!r:.80}")
    return tuple(value)


def _json(status: int, document: dict[str, Any], *headers: tuple[str, str]) -> Response:
    return Response(
        status=status,
        body=json.dumps(document).encode() + b"\n",
        content_type="application/json",
        headers=headers,
    )
