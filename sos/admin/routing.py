"""The route table: what a handler receives, and how a request finds its handler."""

import enum
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any, Final, NoReturn, Protocol

from msgspec import Struct

from sos.admin.authentication import Caller
from sos.admin.messages import READ_METHODS, JsonObject, Response, error_response
from sos.admin.operations.codes import Code
from sos.admin.operations.declaration import Audit, AuthPolicy, Empty, Operation
from sos.admin.operations.public import NAME_SEGMENT
from sos.admin.operations.resources import OnBuckets
from sos.admin.signing import Challenges
from sos.admin.stores.keys import AccessKeys
from sos.base.errors import FatalStop
from sos.cluster.local_member import LocalMember
from sos.config.model import OverlookedAuthority

if TYPE_CHECKING:
    from sos.admin.stores.backups import GcHolds, LifecyclePauses
    from sos.admin.stores.buckets import Buckets
    from sos.admin.stores.compactions import Compactions
    from sos.admin.stores.exemptions import Exemptions
    from sos.admin.stores.identities import Identities
    from sos.admin.stores.logins import ConsoleLogins
    from sos.admin.stores.mirrors import Mirrors
    from sos.admin.stores.replication import ReplicationSettings
    from sos.admin.stores.tasks import Tasks
    from sos.admin.stores.webhooks import Webhooks
    from sos.cluster.disks.requests import NodeDisks
    from sos.cluster.master_keys.aws_mode import AwsModeRecorder
    from sos.cluster.master_keys.rotation import MasterKeyRotation


class NotInCluster(Exception):
    """The node belongs to no cluster: it is starting, or it is waiting for an operator."""


class Stores(Struct, frozen=True, kw_only=True):
    """What the routes call on a node that belongs to a cluster."""

    member: LocalMember
    master_key: MasterKeyRotation
    aws_mode: AwsModeRecorder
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
    overlooked_authority: OverlookedAuthority | None = None


class AdminBackend(Protocol):
    """The core process, which also answers before the node belongs to a cluster."""

    def stores(self) -> Stores | None:
        """Return the stores, or None until the node belongs to a cluster."""

    def why_not_serving(self) -> str:
        """Return why the stores must not be used yet, or "". Anyone may read the text."""

    async def is_ready(self) -> bool:
        """Whether a gateway is serving and a read barrier succeeds now."""

    async def status(self) -> JsonObject:
        """Return the document of `GET /status`."""

    async def reasons_not_to_stop(self, name: str) -> list[str]:
        """Return why the cluster needs the member ``name`` now, after test writes on the others."""

    async def scrape(self) -> bytes:
        """Return the node's metrics in the Prometheus text format."""

    async def scrape_drives(self) -> bytes:
        """Like ``scrape``, for all drives of a store on several drives."""

    def stop_now(self, error: FatalStop) -> NoReturn:
        """Terminate the process."""


class PublicCall(Struct, frozen=True, kw_only=True):
    """What the handler of a public route receives."""

    backend: AdminBackend
    challenges: Challenges
    path: str


class Call(Struct, frozen=True, kw_only=True):
    """What the handler of an authenticated route receives, besides the body."""

    stores: Stores
    caller: Caller
    client: str  # the address, for the audit log
    notices: list[str] = []  # The server adds them to the reply.

    async def check_denies(
        self, resource: OnBuckets | None, body: object, buckets: list[str] | None = None
    ) -> None:
        """Refuse a named administrator whom a Deny on a bucket binds. Raises: Refusal."""
        if resource is not None and self.caller.login is not None:
            logins = await self.stores.logins()
            await logins.bucket_denies.check(self.caller.login, resource, body, buckets)


PublicHandler = Callable[[PublicCall], Awaitable[Response]]
# A handler returns a ``Response`` if another component has already built the JSON of the reply.
type Handler[Body, Reply] = Callable[[Call, Body], Awaitable[Reply | Response]]


class Scheduling(enum.Enum):
    """How the HTTP server's rate limit applies to a public route."""

    RATE_LIMITED = enum.auto()
    IMMEDIATE = enum.auto()  # exempt, because the handler costs almost nothing
    COALESCED = enum.auto()  # all waiting requests share one call of the handler


class PublicRoute(Struct, frozen=True, kw_only=True):
    """A route that needs no credential, unless it reveals state and ``OpenReads`` asks for one."""

    handler: PublicHandler
    scheduling: Scheduling = Scheduling.RATE_LIMITED
    reveals_state: bool = False


class Route[Body, Reply](Struct, frozen=True, kw_only=True):
    """An operation and its handler."""

    operation: Operation[Body, Reply]
    handler: Handler[Body, Reply]


async def _not_found(*_: object) -> Response:
    return error_response(404, "no such route", Code.UNKNOWN_OPERATION)


async def _method_not_allowed(_: PublicCall) -> Response:
    return error_response(405, "only GET", Code.UNKNOWN_OPERATION)


_UNKNOWN_PROTECTED: Final = Route(
    handler=_not_found,
    operation=Operation(
        "",
        "",
        body=JsonObject,
        reply=Empty,
        audit=Audit("unknown"),
        auth=AuthPolicy(accepts_any_key=True),
    ),
)


class RouteTable:
    """The routes of the admin port. Its decorators declare them."""

    def __init__(self) -> None:
        self._routes: dict[tuple[str, str], Route[Any, Any]] = {}
        self._public: dict[str, PublicRoute] = {}

    def serves[Body, Reply](
        self, operation: Operation[Body, Reply]
    ) -> Callable[[Handler[Body, Reply]], Handler[Body, Reply]]:
        """Give an operation its handler. A ValueError from the handler becomes a 400."""

        def declare(handler: Handler[Body, Reply]) -> Handler[Body, Reply]:
            key = (operation.method, operation.path)
            assert key not in self._routes
            self._routes[key] = Route(operation=operation, handler=handler)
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

    def declared(self) -> list[tuple[str, str, Route[Any, Any] | PublicRoute]]:
        """Return the method, path and declaration of every route. Public routes come first."""
        return [
            *(("GET", path, route) for path, route in self._public.items()),
            *((method, path, route) for (method, path), route in self._routes.items()),
        ]

    def public_paths(self, scheduling: Scheduling) -> list[str]:
        return [path for path, route in self._public.items() if route.scheduling is scheduling]

    def reveals_state(self, path: str) -> bool:
        """Whether ``path`` is that of a public route that ``--admin-auth all`` protects."""
        route = self.find("GET", path)
        return isinstance(route, PublicRoute) and route.reveals_state

    def find(self, method: str, path: str) -> Route[Any, Any] | PublicRoute:
        """Return the route of a request. For an unknown request, the route answers 404 or 405."""
        if route := self._routes.get((method, path)):
            return route
        with_name = f"{path.rpartition('/')[0]}/{NAME_SEGMENT}"
        public = self._public.get(path) or self._public.get(with_name)
        if method in READ_METHODS and public is not None:
            return public
        # Below a resource that only root may read, even a 404 requires the credential.
        if any(verb == "GET" and path.startswith(prefix) for verb, prefix in self._routes):
            return _UNKNOWN_PROTECTED
        return PublicRoute(handler=_not_found if method in READ_METHODS else _method_not_allowed)
