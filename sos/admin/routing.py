"""The route table: how a route is declared, how a request finds it, and how its body is decoded."""

from __future__ import annotations

import enum
import json
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final, Generic, NoReturn, Protocol, TypeVar

import msgspec

from sos.admin.audit import Audit
from sos.admin.authentication import DEFAULT_AUTH, AuthPolicy, Caller
from sos.admin.messages import READ_METHODS, JsonObject, Response, error_response
from sos.admin.signing import Challenges
from sos.base.admin_actions import Admin
from sos.base.validation import in_words

if TYPE_CHECKING:
    from sos.admin.stores.backups import GcHolds, LifecyclePauses
    from sos.admin.stores.buckets import Buckets
    from sos.admin.stores.compactions import Compactions
    from sos.admin.stores.exemptions import Exemptions
    from sos.admin.stores.identities import Identities
    from sos.admin.stores.keys import AccessKeys
    from sos.admin.stores.logins import ConsoleLogins
    from sos.admin.stores.mirrors import Mirrors
    from sos.admin.stores.replication import ReplicationSettings
    from sos.admin.stores.tasks import Tasks
    from sos.admin.stores.webhooks import Webhooks
    from sos.base.errors import FatalStop
    from sos.cluster.disks.requests import NodeDisks
    from sos.cluster.local_member import LocalMember
    from sos.cluster.master_keys.rotation import MasterKeyRotation

Body = TypeVar("Body")


class NotInCluster(Exception):
    """The node belongs to no cluster: it is starting, or it is waiting for an operator."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Stores:
    """What the routes call on a node that belongs to a cluster."""

    member: LocalMember
    master_key: MasterKeyRotation
    disks: NodeDisks
    keys: AccessKeys
    identities: Callable[[], Awaitable[Identities]]  # loads the IAM package on first use
    logins: Callable[[], Awaitable[ConsoleLogins]]  # loads the evaluator on first use
    mirrors: Callable[[], Awaitable[Mirrors]]  # loads the HTTP client on first use
    buckets: Buckets
    compactions: Compactions
    exemptions: Exemptions
    holds: GcHolds
    pauses: LifecyclePauses
    replication: ReplicationSettings
    tasks: Tasks
    webhooks: Webhooks
    serves_iam_api: bool = True  # ``--s3-iam-api``
    minio_compat: bool = False  # ``--s3-compat minio``
    is_single_process: bool = False


class AdminBackend(Protocol):
    """The core process, which also answers before the node belongs to a cluster."""

    def stores(self) -> Stores | None:
        """Return the stores, or None until the node belongs to a cluster."""

    async def is_ready(self) -> bool:
        """Whether a gateway is serving and a read barrier succeeds now."""

    async def status(self) -> JsonObject:
        """Return the document of `GET /status`."""

    async def scrape(self) -> bytes:
        """Return the node's metrics in the Prometheus text format."""

    async def scrape_drives(self) -> bytes:
        """Like ``scrape``, for all drives of a store on several drives."""

    def stop_now(self, error: FatalStop) -> NoReturn:
        """Terminate the process."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PublicCall:
    """What the handler of a public route receives."""

    backend: AdminBackend
    challenges: Challenges


@dataclass(frozen=True, slots=True, kw_only=True)
class Call:
    """What the handler of an authenticated route receives, besides the body."""

    stores: Stores
    caller: Caller
    client: str  # the address, for the audit log


PublicHandler = Callable[[PublicCall], Awaitable[Response]]
Handler = Callable[[Call, Body], Awaitable[Response]]


class Scheduling(enum.Enum):
    """How the HTTP server's rate limit applies to a public route."""

    RATE_LIMITED = enum.auto()
    IMMEDIATE = enum.auto()  # exempt, because the handler costs almost nothing
    COALESCED = enum.auto()  # all waiting requests share one call of the handler


@dataclass(frozen=True, slots=True, kw_only=True)
class PublicRoute:
    """A route that needs no credential, unless it reveals state and ``--admin-auth`` is `all`."""

    handler: PublicHandler
    scheduling: Scheduling = Scheduling.RATE_LIMITED
    reveals_state: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Route(Generic[Body]):
    """A route whose requests are authenticated and logged, and whose 200 responses are sealed."""

    handler: Handler[Body]
    body: type[Body]
    audit: Audit
    needs: Admin | None = None  # without an action, no policy opens the route
    auth: AuthPolicy = DEFAULT_AUTH

    def decode(self, payload: bytes) -> Body:
        """Decode and validate a body. An empty body counts as ``{}``. Raises: ValueError."""
        try:
            document = json.loads(payload or b"{}")
            json.dumps(document, ensure_ascii=False).encode()  # rejects unpaired surrogates
        except (ValueError, RecursionError):
            document = None
        if not isinstance(document, dict):
            raise ValueError("the body is not a JSON object with UTF-8 strings")
        body = self.body
        if issubclass(body, msgspec.Struct) and body.__struct_config__.forbid_unknown_fields:
            unknown = sorted(document.keys() - body.__struct_fields__)
            if unknown:
                # A newer client recognizes a node that is too old for a field by this wording.
                raise ValueError(f"unknown: {', '.join(unknown)}")
        try:
            return msgspec.convert(document, self.body)
        except msgspec.ValidationError as error:
            raise ValueError(in_words(error)) from error


async def _not_found(*_: object) -> Response:
    return error_response(404, "no such route")


async def _method_not_allowed(_: PublicCall) -> Response:
    return error_response(405, "only GET")


_UNKNOWN_PROTECTED: Final = Route(
    handler=_not_found,
    body=JsonObject,
    audit=Audit("unknown"),
    auth=AuthPolicy(accepts_any_key=True),
)


class RouteTable:
    """The routes of the admin port. Its decorators declare them."""

    def __init__(self) -> None:
        self._routes: dict[tuple[str, str], Route[Any]] = {}
        self._public: dict[str, PublicRoute] = {}

    def route(
        self,
        method: str,
        path: str,
        *,
        body: type[Body],
        audit: Audit,
        needs: Admin | None = None,
        auth: AuthPolicy = DEFAULT_AUTH,
    ) -> Callable[[Handler[Body]], Handler[Body]]:
        """Declare an authenticated route. A ValueError from its handler becomes a 400."""

        def declare(handler: Handler[Body]) -> Handler[Body]:
            assert (method, path) not in self._routes
            self._routes[method, path] = Route(
                handler=handler, body=body, audit=audit, needs=needs, auth=auth
            )
            return handler

        return declare

    def public_get(
        self,
        path: str,
        scheduling: Scheduling = Scheduling.RATE_LIMITED,
        *,
        reveals_state: bool = True,
    ) -> Callable[[PublicHandler], PublicHandler]:
        """Declare a GET (and HEAD) route that needs no credential by default."""

        def declare(handler: PublicHandler) -> PublicHandler:
            assert path not in self._public
            self._public[path] = PublicRoute(
                handler=handler, scheduling=scheduling, reveals_state=reveals_state
            )
            return handler

        return declare

    def declared(self) -> list[tuple[str, str, Route[Any] | PublicRoute]]:
        """Return the method, path and declaration of every route. Public routes come first."""
        return [
            *(("GET", path, route) for path, route in self._public.items()),
            *((method, path, route) for (method, path), route in self._routes.items()),
        ]

    def public_paths(self, scheduling: Scheduling) -> list[str]:
        return [path for path, route in self._public.items() if route.scheduling is scheduling]

    def state_paths(self) -> set[str]:
        """The public paths that ``--admin-auth all`` protects."""
        return {path for path, route in self._public.items() if route.reveals_state}

    def find(self, method: str, path: str) -> Route[Any] | PublicRoute:
        """Return the route of a request. For an unknown request, the route answers 404 or 405."""
        if route := self._routes.get((method, path)):
            return route
        if method in READ_METHODS and path in self._public:
            return self._public[path]
        # Below a resource that only root may read, even a 404 requires the credential.
        if any(verb == "GET" and path.startswith(prefix) for verb, prefix in self._routes):
            return _UNKNOWN_PROTECTED
        return PublicRoute(handler=_not_found if method in READ_METHODS else _method_not_allowed)
