"""Routes, authenticates and answers the STS and IAM requests on the S3 port."""

from collections.abc import Awaitable, Callable, Mapping
from functools import cache
from typing import Any, Final

from msgspec import Struct

from sos.base.timing.clock import Clock
from sos.iam.errors import ValidationError, excerpt
from sos.iam.query.errors import (
    TEXT_XML,
    ActionNotImplemented,
    MissingAuthenticationToken,
    render_error,
    wire_code,
)
from sos.s3.access.policy.context import context_of_request, global_keys
from sos.s3.auth.authenticate import Authenticator
from sos.s3.auth.caller import ANONYMOUS_CALLER, Caller
from sos.s3.auth.payload_hash import BUFFERED_BYTES_MAX, read_small_body, with_payload_hash
from sos.s3.errors import AccessDenied, InvalidURI, S3Error
from sos.s3.exchange import RawBody, Response
from sos.s3.http.head import RequestHead, parse_query
from sos.s3.request_log import RequestRecord
from sos.s3.routing.addressing import host_bucket
from sos.s3.routing.declaration import Resource
from sos.s3.routing.target import UNSUPPORTED, Target
from sos.s3.settings import S3Settings

_SERVICES: Final = {"2011-06-15": "sts", "2010-05-08": "iam"}  # by the parameter ``Version``
_NAMESPACES: Final = {
    service: f"https://{service}.amazonaws.com/doc/{version}/"
    for version, service in _SERVICES.items()
}
_FORM: Final = "application/x-www-form-urlencoded"
_PARAMETERS_MAX: Final = 512
NO_BUCKET: Final = Target(UNSUPPORTED, None, Resource.SERVICE, "", "", "")


class Call(Struct, frozen=True):
    """The sender of a request. ``caller`` may be stale: refresh it in the view that decides."""

    caller: Caller
    address: str
    context: Mapping[str, str]  # the request's condition keys


class Handler(Struct, frozen=True):
    """One action. ``run`` takes a struct of the type ``arguments``, and returns one or None."""

    arguments: type
    run: Callable[[Call, Any], Awaitable[object]]
    is_signed: bool = True
    respell: Callable[[dict[str, str]], dict[str, str]] = dict  # runs before the validation


class QueryApi:
    """An ``OtherApi`` for STS and IAM.

    ``load_handlers`` returns the handlers of ``sts`` or ``iam`` by action. It is called at a
    service's first request, so a gateway that serves only S3 never imports them.
    """

    def __init__(
        self,
        authenticator: Authenticator,
        load_handlers: Callable[[str], Mapping[str, Handler]],
        *,
        settings: S3Settings,
        clock: Clock,
    ) -> None:
        self._authenticator = authenticator
        self._handlers = cache(load_handlers)
        self._settings = settings
        self._clock = clock

    def claims(self, head: RequestHead) -> bool:
        if head.path != "/" or host_bucket(head.headers.get("host", ""), self._settings.domains):
            return False
        if head.method == "POST":
            is_form = head.headers.get("content-type", "").lower().startswith(_FORM)
            return is_form or "Action" in head.params
        return head.method == "GET" and "Action" in head.params and "Version" in head.params

    async def answer(self, head: RequestHead, body: RawBody, record: RequestRecord) -> Response:
        from sos.iam.query.codec import decode_arguments, encode_response  # saves idle memory

        record.operation = UNSUPPORTED
        form = await read_small_body(head, body)
        if form is None:
            raise ValidationError(
                message=f"The request body exceeds {BUFFERED_BYTES_MAX} bytes.", close=True
            )
        parameters = _parameters(head, form)
        service = _service(parameters.pop("Version", ""))
        action = parameters.pop("Action", "")
        record.operation = f"{service}:{UNSUPPORTED}"
        handler = self._find_handler(service, action)
        record.operation = f"{service}:{action}"
        caller = ANONYMOUS_CALLER
        if handler.is_signed:
            caller = await self._authenticate(with_payload_hash(head, form), service)
            record.note_caller(caller)
            record.note_authenticated()
        call = Call(
            caller, record.address, global_context(head, record, self._settings, self._clock)
        )
        arguments: object = decode_arguments(handler.respell(parameters), handler.arguments)
        result = await handler.run(call, arguments)
        document = encode_response(action, result, _NAMESPACES[service], record.request_id)
        return Response(headers=[TEXT_XML, ("Cache-Control", "no-store")], body=document)

    def error_response(self, error: S3Error, record: RequestRecord) -> Response:
        record.error_code, _ = wire_code(error)
        service = "iam" if record.operation.startswith("iam:") else "sts"
        return render_error(error, _NAMESPACES[service], record.request_id)

    def _find_handler(self, service: str, action: str) -> Handler:
        """Return an action's handler. Raises: S3Error, also if the IAM API is turned off."""
        if service == "iam" and not self._settings.iam_api:
            raise AccessDenied(message="The IAM API is turned off by --s3-iam-api false.")
        if not action:
            raise ValidationError(message="The parameter Action is missing.")
        handler = self._handlers(service).get(action)
        if handler is None:
            raise ActionNotImplemented(
                message=f"SOS does not implement the {service.upper()} action {excerpt(action)}."
            )
        return handler

    async def _authenticate(self, head: RequestHead, service: str) -> Caller:
        # A presigned URL is refused, because its signature does not cover the form.
        if not head.headers.get("authorization"):
            raise MissingAuthenticationToken
        _, caller = await self._authenticator.authenticate(head, NO_BUCKET, service)
        return caller


def global_context(
    head: RequestHead, record: RequestRecord, settings: S3Settings, clock: Clock
) -> dict[str, str]:
    """Return the condition keys of a request that is not for S3."""
    keys = context_of_request(
        head, record, auth_type="", region=settings.region, now_ms=clock.wall_ms()
    )
    return global_keys(keys)


def _service(version: str) -> str:
    if version in _SERVICES:
        return _SERVICES[version]
    known = "Version is 2011-06-15 for STS and 2010-05-08 for IAM."
    if not version:
        raise ValidationError(message=f"The parameter Version is missing. {known}")
    raise ActionNotImplemented(message=f"SOS has no API of version {excerpt(version)}. {known}")


def _parameters(head: RequestHead, form: bytes) -> dict[str, str]:
    """Merge the query and the form. Raises: ValidationError."""
    if len(head.query) + form.count(b"&") >= _PARAMETERS_MAX:
        raise ValidationError(message=f"A request has at most {_PARAMETERS_MAX} parameters.")
    try:
        pairs = head.query + parse_query(form.decode())
    except (UnicodeDecodeError, InvalidURI) as error:
        raise ValidationError(message="The body is not a URL-encoded form in UTF-8.") from error
    parameters: dict[str, str] = {}
    for name, value in pairs:
        if parameters.setdefault(name, value) != value:
            raise ValidationError(message=f"The parameter {excerpt(name)} has two values.")
    return parameters
