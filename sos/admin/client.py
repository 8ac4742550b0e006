"""The blocking client of the admin port, for commands, tools and ``sos.testing``."""

import json
import secrets
from collections.abc import Callable
from contextlib import AbstractContextManager, closing, nullcontext
from typing import Any, Final, NamedTuple

import msgspec
from msgspec import Struct

from sos.admin.endpoint import AdminEndpoint
from sos.admin.fallback_server import CONVERTING_FIELD, HTTPS_FIELD, WAITING_FIELD
from sos.admin.http_client import AdminConnection, RequestFailed
from sos.admin.messages import CREDENTIAL_FIELD, JsonObject
from sos.admin.operations.codes import Code
from sos.admin.operations.declaration import Operation
from sos.admin.signing import CHALLENGE_PATH, RANDOM_BYTES, RequestSignature
from sos.base.errors import CredentialMissing, SosError, StartRefused
from sos.base.limits import SPIN_UP_S_MAX
from sos.net.address import Address, is_loopback
from sos.net.http_connection import HandshakeFailed

# A node accepts a connection without using a disk, so a dead address fails within this time. Its
# response may first have to wait for a disk that spins up.
CONNECT_S_MAX: Final = 15.0
RESPONSE_S_MAX: Final = SPIN_UP_S_MAX + 15.0
_MESSAGE_CHARS_MAX: Final = 400
_ADDRESS_ADVICE: Final = "give the address of the node's admin listener (its --admin, or SOS_ADMIN)"
_CREDENTIAL_ADVICE: Final = (
    "give --data DIR of a node or --admin-token-file FILE, or set SOS_ROOT_SECRET_KEY, "
    "SOS_CLUSTER_KEY or SOS_ADMIN_TOKEN"
)

# Provides the secret that signs one request, given the node's challenge.
SecretSource = Callable[[str], AbstractContextManager[str]]


class AdminUnreachable(SosError):
    """The admin port did not respond."""


class ResponseLost(AdminUnreachable):
    """A signed request got no response, so the node may have carried it out."""


class WaitingForDiskSpace(AdminUnreachable):
    """Only the supervisor responds. It restarts the node once the disk has free space."""


class Converting(AdminUnreachable):
    """No node runs yet, because the start is reading MinIO's volume."""


class AdminRefused(SosError):
    """The response was an error, or did not come from a node of this cluster."""

    def __init__(self, message: str, response: AdminResponse | None = None) -> None:
        super().__init__(message)
        self.cause = response.message if response else message  # without status and address
        self.code = response.code if response else ""
        self.fields: list[str] = (response.field("fields") or []) if response else []


class AdminUnavailable(AdminRefused):
    """The node answered 503, so it changed nothing and the request can be repeated."""


class CredentialRefused(AdminRefused):
    """The node requires a credential for a read, and accepted none that the endpoint has."""


class OwnKeyRefused(AdminRefused, CredentialMissing):
    """The user's own key signed in place of the root key, and lacks the right."""


class TlsFailed(AdminRefused):
    """The scheme is wrong or the certificate is not accepted, so no request reached a node."""


class AdminResponse(Struct, frozen=True, kw_only=True):
    """A response. ``body`` is the decoded JSON, or the text if the body is not JSON."""

    status: int
    body: Any

    def describe(self, address: Address) -> str:
        """Return the error message for this response from ``address``."""
        return describe_refusal(address, self.status, self.message)

    @property
    def message(self) -> str:
        """The error or the body as one short, printable line. Any server may have sent it."""
        text = str(self.field("error") or self.body)
        return for_terminal(" ".join(text[:_MESSAGE_CHARS_MAX].split()))

    @property
    def code(self) -> str:
        """The error's ``Code``, or an empty text."""
        return str(self.field("code") or "")

    def field(self, name: str) -> Any:  # noqa: ANN401 - JSON
        """Return a field of the JSON object, or None if there is no such field."""
        return self.body.get(name) if isinstance(self.body, dict) else None


class Answer[Reply](NamedTuple):
    """A reply, and its JSON. Only the JSON has the fields that a newer release adds."""

    reply: Reply
    document: JsonObject


def perform[Body, Reply](
    address: Address, secret: str, operation: Operation[Body, Reply], body: Body
) -> Answer[Reply]:
    """Run an operation. Raises: AdminUnreachable, AdminRefused."""
    document = request_json(
        address,
        operation.method,
        operation.path,
        body=operation.encode(body, secret),
        root_secret_key=secret,
    )
    return Answer(decode(document, operation.reply), document)


def attempt[Body](
    address: Address,
    secret: str,
    operation: Operation[Body, Any],
    body: Body,
    timeout_s: float = RESPONSE_S_MAX,
) -> AdminResponse:
    """Like ``perform``, for a caller that handles error replies itself."""
    payload = json.dumps(operation.encode(body, secret)).encode()
    source = fixed_secret(secret)
    return send_signed(
        address, operation.method, operation.path, payload, source, timeout_s=timeout_s
    )


def decode[Reply](document: object, kind: type[Reply]) -> Reply:
    """Ignore unknown fields, and use the defaults for those that the node omits."""
    try:
        return msgspec.convert(document, kind)
    except msgspec.ValidationError as error:
        raise AdminRefused(
            f"cannot read the node's reply ({for_terminal(str(error))}): use the `sos` of the "
            "node's release"
        ) from error


def for_terminal(text: str) -> str:
    """Escape the control characters in untrusted text, so that it is safe to print."""
    return "".join(char if char.isprintable() else ascii(char)[1:-1] for char in text)


def fixed_secret(secret: str) -> SecretSource:
    """Return a source that provides ``secret`` for every challenge."""
    return lambda _: nullcontext(secret)


def send_request(
    address: Address,
    method: str,
    path: str,
    *,
    body: JsonObject | None = None,
    root_secret_key: str | None = None,
    timeout_s: float = RESPONSE_S_MAX,
) -> AdminResponse:
    """Send one request, signed if ``root_secret_key`` is given.

    If a node refuses an unsigned request with 401, the endpoint's own credentials are tried.

    Raises: AdminUnreachable, AdminRefused.
    """
    payload = b"" if body is None else json.dumps(body).encode()
    if root_secret_key is not None:
        source = fixed_secret(root_secret_key)
        return send_signed(address, method, path, payload, source, timeout_s=timeout_s)
    endpoint = AdminEndpoint.of(address)
    with closing(_Connection(endpoint, method, timeout_s)) as connection:
        response = decode_response(*connection.request(method, path, payload, {}))
        if response.status != 401 or not response.field(CREDENTIAL_FIELD):
            return response
        problem = "no credential was accepted" if endpoint.secrets else "no credential was found"
        if endpoint.token and endpoint.tls is None and not is_loopback(endpoint.authority):
            problem = "a token is sent only over HTTPS or loopback"
        elif endpoint.token:
            bearer = {"Authorization": f"Bearer {endpoint.token}"}
            response = decode_response(*connection.request(method, path, payload, bearer))
            if response.status != 401:
                return response
            problem = "it does not accept the token"
    for secret in endpoint.secrets:
        source = fixed_secret(secret)
        response = send_signed(endpoint, method, path, payload, source, timeout_s=timeout_s)
        if response.status != 401:
            return response
    if endpoint.last_secret is not None:
        try:
            source = fixed_secret(endpoint.last_secret())
        except StartRefused as error:
            problem += f" ({error})"
        else:
            response = send_signed(endpoint, method, path, payload, source, timeout_s=timeout_s)
            if response.status != 401:
                return response
            refusal = f"it does not accept {endpoint.signer_origin}"
            problem = f"{problem}, and {refusal}" if endpoint.token else refusal
    raise CredentialRefused(
        f"the node at {address} requires a credential, and {problem}: {_CREDENTIAL_ADVICE}"
    )


def send_signed(
    address: Address,
    method: str,
    path: str,
    payload: bytes,
    source: SecretSource,
    *,
    timeout_s: float = RESPONSE_S_MAX,
) -> AdminResponse:
    """Fetch a challenge, send one signed request and unseal the response.

    Raises: AdminUnreachable, AdminRefused, and what ``source`` raises.
    """
    with closing(_Connection(address, method, timeout_s)) as connection:
        challenge = connection.challenge()
        nonce = secrets.token_hex(RANDOM_BYTES)
        endpoint = AdminEndpoint.of(address)
        with source(challenge) as given:
            secret = endpoint.renewed(given)
            proof = RequestSignature.of(
                secret, challenge=challenge, nonce=nonce, method=method, path=path, body=payload
            )
            headers = proof.headers | endpoint.signers.get(secret, {})
            try:
                status, body = connection.request(method, path, payload, headers)
            except AdminUnreachable as error:
                raise ResponseLost(f"{error}; the request may have been applied") from error
    plaintext = proof.unseal(body) if status == 200 else body
    if plaintext is None:
        raise AdminRefused(
            f"the server at {address} is not a node of this cluster: {_ADDRESS_ADVICE}"
        )
    return decode_response(status, plaintext)


def describe_refusal(address: Address, status: int, cause: str) -> str:
    """Format an error response. The cause comes first, because the reader acts on it."""
    return f"{cause or 'the request failed'} (HTTP {status} from {address})"


def request_json(
    address: Address,
    method: str,
    path: str,
    *,
    body: JsonObject | None = None,
    root_secret_key: str | None = None,
    has: str | None = None,
    timeout_s: float = RESPONSE_S_MAX,
) -> JsonObject:
    """Send one request and return the JSON object of its 200 response.

    ``has`` names a field that the object must contain. The response of a public route is not
    sealed, so this field is what distinguishes a node from another server.

    Raises: AdminUnreachable, AdminRefused.
    """
    response = send_request(
        address, method, path, body=body, root_secret_key=root_secret_key, timeout_s=timeout_s
    )
    check_release(response, address)
    check_own_key(response, address, root_secret_key)
    if root_secret_key and response.code in (Code.UNKNOWN_OPERATION, Code.UNKNOWN_ACTION):
        raise AdminRefused(
            f"the node at {address} runs an older release without this command: "
            "ask an upgraded node"
        )
    if response.status != 200:
        kind = AdminUnavailable if response.status == 503 else AdminRefused
        raise kind(response.describe(address), response)
    if not isinstance(response.body, dict) or (has is not None and has not in response.body):
        raise not_a_node(address)
    return response.body


class _Connection:
    """An HTTP connection that recognizes the servers that may answer in place of a node."""

    def __init__(self, address: Address, method: str, timeout_s: float) -> None:
        endpoint = AdminEndpoint.of(address)
        if endpoint.check is not None:
            endpoint.check(method, timeout_s)
        self._address = address
        self._endpoint = endpoint
        self._http = AdminConnection(endpoint, timeout_s, connect_s=CONNECT_S_MAX)

    def request(
        self, method: str, path: str, payload: bytes, headers: dict[str, str]
    ) -> tuple[int, bytes]:
        """Return the status and the body of the response. Raises: AdminUnreachable, TlsFailed."""
        try:
            status, body = self._http.request(method, path, payload, headers)
        except HandshakeFailed as error:
            raise TlsFailed(self._endpoint.describe_tls_error(error.cause)) from error
        except RequestFailed as error:
            message = f"no answer from the admin listener at {self._address}: {error}"
            advice = self._endpoint.advice
            raise AdminUnreachable(f"{message} ({advice})" if advice else message) from error
        if body.startswith(b"<?xml"):
            raise AdminUnreachable(f"{self._address} is an S3 port: {_ADDRESS_ADVICE}")
        if status == 400:
            check_scheme(decode_response(status, body), self._address)
        if status == 503:
            response = decode_response(status, body)
            if response.field(WAITING_FIELD):
                raise WaitingForDiskSpace(response.message)
            if response.field(CONVERTING_FIELD):
                raise Converting(response.message)
        return status, body

    def challenge(self) -> str:
        """Fetch a challenge. Raises: AdminUnreachable, AdminRefused."""
        response = decode_response(*self.request("GET", CHALLENGE_PATH, b"", {}))
        return challenge_of(response, self._address)

    def close(self) -> None:
        self._http.close()


def check_own_key(response: AdminResponse, address: Address, secret: str | None) -> None:
    """Raise OwnKeyRefused if ``secret`` is not root's, and may not use the route."""
    endpoint = AdminEndpoint.of(address)
    if secret in endpoint.signers and response.code == Code.FORBIDDEN:
        step = (
            "leave out --profile, which overrides --data, SOS_DATA and SOS_ROOT_SECRET_KEY"
            if endpoint.is_profile_flag
            else "give --data DIR of a node, or export SOS_DATA or SOS_ROOT_SECRET_KEY"
        )
        raise OwnKeyRefused(
            f"{response.describe(address)}. The request was signed with {endpoint.signer_origin}. "
            f"For the root key, {step}"
        )


def check_scheme(response: AdminResponse, address: Address) -> None:
    """Raise TlsFailed if ``response`` is how an HTTPS port answers a plain request."""
    if response.field(HTTPS_FIELD):
        raise TlsFailed(f"the node at {address} uses HTTPS: give --admin https://{address}")


def challenge_of(response: AdminResponse, address: Address) -> str:
    """Return the challenge in the response to `GET /challenge`. Raises: AdminRefused."""
    check_scheme(response, address)
    challenge = response.field("challenge")
    if isinstance(challenge, str) and challenge.isascii() and challenge.isalnum():
        return challenge
    check_release(response, address)
    raise not_a_node(address)


def check_release(response: AdminResponse, address: Address) -> None:
    """Raise AdminRefused for an error without a code, which only an older node sends."""
    if response.status != 200 and response.field("error") and not response.code:
        raise AdminRefused(f"{response.describe(address)}; {older_node(address)}", response)


def older_node(address: Address) -> str:
    return (
        f"the node at {address} runs a release before 0.9.0: ask an upgraded node, or use the "
        "`sos` of that release"
    )


def not_a_node(address: Address) -> AdminRefused:
    return AdminRefused(f"the server at {address} is not a node: {_ADDRESS_ADVICE}")


def decode_response(status: int, body: bytes) -> AdminResponse:
    try:
        document = json.loads(body)
    except ValueError, RecursionError:
        return AdminResponse(status=status, body=body.decode(errors="replace"))
    return AdminResponse(status=status, body=document)
