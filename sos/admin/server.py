"""Takes an admin request through routing, authentication, its handler and the audit log."""

import json
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import msgspec

from sos.admin.audit import AuditLog, existing_names
from sos.admin.authentication import (
    AdminAuthenticator,
    Caller,
    NotAuthenticated,
    Unauthorized,
    has_token,
)
from sos.admin.console_calls import answer_console
from sos.admin.messages import (
    CREDENTIAL_FIELD,
    NOTICES_FIELD,
    READ_METHODS,
    OperationFailed,
    Request,
    Response,
    error_response,
    json_response,
)
from sos.admin.operations.codes import Code
from sos.admin.operations.declaration import Audit
from sos.admin.routes import ROUTES
from sos.admin.routing import AdminBackend, Call, NotInCluster, PublicCall, PublicRoute, Route
from sos.admin.signing import ACCESS_KEY_HEADER, SIGNATURE_HEADER, Challenges
from sos.base.errors import FatalStop, OutcomeUnknown, Refusal, Unavailable, shortage_of
from sos.base.timing.clock import Clock, IdSource

if TYPE_CHECKING:
    from sos.admin.stores.logins import ConsoleLogins

_NOT_IN_CLUSTER: Final = "this node does not belong to a cluster yet: ask a member with --admin"
_SEALED_TYPE: Final = "application/octet-stream"
_STATE_READ: Final = Audit("state.read")


class AdminServer:
    """Serves ``ROUTES`` in the event loop of the core process.

    A request for a public route that ``needs_credential`` must have ``token`` or a signature.
    """

    def __init__(
        self,
        backend: AdminBackend,
        *,
        clock: Clock,
        ids: IdSource,
        cluster_key: Callable[[], str],
        directory: str,
        needs_credential: Callable[[Request], bool] = lambda _: False,
        token: str = "",
    ) -> None:
        self._needs_credential = needs_credential
        self._token = token
        self._backend = backend
        self._challenges = Challenges(clock, ids)
        self._authenticator = AdminAuthenticator(
            self._challenges, cluster_key=cluster_key, directory=directory
        )
        self._audit = AuditLog(clock)

    async def handle(self, request: Request) -> Response:
        if request.is_console_call and not ROUTES.reveals_state(request.path):
            return await self._map_errors(request, answer_console(self._backend, request))
        route = ROUTES.find(request.method, request.path)
        if isinstance(route, PublicRoute):
            work = self._handle_public(route, request)
        else:
            work = self._handle_authenticated(route, request)
        return await self._map_errors(request, work)

    async def _handle_public(self, route: PublicRoute, request: Request) -> Response:
        call = PublicCall(backend=self._backend, challenges=self._challenges, path=request.path)
        if not self._needs_credential(request) or has_token(request, self._token):
            return await route.handler(call)
        root = None
        if (stores := self._backend.stores()) is not None:
            with suppress(Unavailable):
                root = stores.keys.root_key()
        logins = await self._logins(request)
        try:
            caller = self._authenticator.authenticate_reader(request, root, logins)
        except NotAuthenticated as error:
            # Commands first ask without a credential, which is not worth a warning.
            if request.headers.keys() & {"authorization", SIGNATURE_HEADER}:
                self._audit.refusal(
                    _STATE_READ, request, Unauthorized(str(error), error.access_key)
                )
            return error_response(401, str(error), Code.UNAUTHORIZED, **{CREDENTIAL_FIELD: True})
        return _sealed(await route.handler(call), caller)

    async def _handle_authenticated[Body, Reply](
        self, route: Route[Body, Reply], request: Request
    ) -> Response:
        stores = self._backend.stores()
        if stores is None:
            # A starting node does not know the root key yet. A 403 would make the client give up.
            raise NotInCluster
        if why := self._backend.why_not_serving():
            raise Unavailable(f"{why}: see `sos status`")
        logins = await self._logins(request)
        try:
            caller = await self._authenticator.authenticate(
                request, route.operation.auth, stores.keys, logins
            )
        except NotAuthenticated as error:
            self._audit.refusal(route.operation.audit, request, error, route.operation.resource)
            return error_response(error.status, str(error))
        call = Call(stores=stores, caller=caller, client=request.client)
        response = await self._map_errors(request, _call_with_notices(route, call, request.body))
        names = await existing_names(stores, request.body) if response.status == 403 else []
        self._audit.action(
            route.operation.audit, request, caller, response, route.operation.resource, names
        )
        return _sealed(response, caller)

    async def _logins(self, request: Request) -> ConsoleLogins | None:
        """Load the policy evaluator only for a request that names an access key."""
        stores = self._backend.stores()
        return await stores.logins() if stores and ACCESS_KEY_HEADER in request.headers else None

    async def _map_errors(self, request: Request, work: Awaitable[Response]) -> Response:
        """Return the response of ``work``, or the response for the error that it raises."""
        try:
            return await work
        except FatalStop as error:
            self._backend.stop_now(error)
        except NotInCluster:
            return error_response(503, _NOT_IN_CLUSTER, needs_person=True)
        except Unavailable as error:
            return error_response(503, str(error))
        except OutcomeUnknown as error:
            return error_response(500, f"the request may have been applied: {error}")
        except OSError as error:
            # A 503 promises that nothing was changed, which is certain only for a read.
            if request.method not in READ_METHODS or (shortage := shortage_of(error)) is None:
                raise
            return error_response(503, str(shortage))


def _sealed(response: Response, caller: Caller) -> Response:
    if response.status != 200:
        return response
    return Response(status=200, body=caller.proof.seal(response.body), content_type=_SEALED_TYPE)


async def _call_with_notices[Body, Reply](
    route: Route[Body, Reply], call: Call, payload: bytes
) -> Response:
    """Add the handler's notices to its reply."""
    response = await _call_handler(route, call, payload)
    if not call.notices:
        return response
    return json_response(json.loads(response.body) | {NOTICES_FIELD: call.notices}, response.status)


async def _call_handler[Body, Reply](
    route: Route[Body, Reply], call: Call, payload: bytes
) -> Response:
    if not route.operation.auth.accepts_any_key and (
        denial := call.caller.denial(route.operation.needs)
    ):
        return error_response(403, denial)
    try:
        body = route.operation.decode(payload, call.caller.secret)
        await call.check_denies(route.operation.resource, body)
        reply = await route.handler(call, body)
    except OperationFailed as error:
        return error.response
    except Refusal as error:
        return error_response(error.status, str(error))
    except ValueError as error:
        return error_response(400, str(error))
    return reply if isinstance(reply, Response) else json_response(msgspec.to_builtins(reply))
