"""Sends requests to the admin routes of the node's core."""

import json
import secrets
from copy import replace

import msgspec

from sos.admin import console_calls
from sos.admin.console_messages import CONSOLE_HEADERS
from sos.admin.messages import JsonObject, Request, RequestHandler, Response
from sos.admin.operations.declaration import Operation
from sos.admin.signing import CHALLENGE_PATH, RANDOM_BYTES, RequestSignature, signer_headers
from sos.console.call import Caller
from sos.console.responses import ConsoleError, NodeUnavailable
from sos.shared.signer import Credentials


class AdminClient:
    """A client of the core, which authenticates and audits a user's requests like the CLI's."""

    def __init__(self, send: RequestHandler) -> None:
        self._send = send

    async def is_root(self, credentials: Credentials) -> bool:
        """Whether this is the valid root key in the node's catalog. Raises: ConsoleError."""
        key = {"access_key": credentials.access_key, "secret_key": credentials.secret_key}
        answer = await self.ask_core("GET", console_calls.IS_ROOT, key)
        return bool(answer["is_root"])

    async def ask_core(self, method: str, path: str, arguments: JsonObject) -> JsonObject:
        """Make one of ``console_calls``, which no key signs. Raises: ConsoleError."""
        body = json.dumps(arguments).encode()
        request = Request(method=method, path=path, headers={}, body=body, is_console_call=True)
        document: JsonObject = json.loads(_checked(await self._exchange(request)).body)
        return document

    async def read_state(self, path: str) -> Response:
        """Read a public route for a signed-in user, whatever ``--admin-auth`` is.

        Raises: ConsoleError.
        """
        request = Request(method="GET", path=path, headers={}, body=b"", is_console_call=True)
        return _checked(await self._exchange(request))

    async def perform[Body, Reply](
        self, caller: Caller, operation: Operation[Body, Reply], body: Body
    ) -> Reply:
        """Run an operation with the user's key. Raises: ConsoleError."""
        document = operation.encode(body, caller.credentials.secret_key)
        response = await self.send(caller, operation.method, operation.path, document)
        return msgspec.json.decode(_checked(response).body, type=operation.reply)

    async def send(self, caller: Caller, method: str, path: str, body: JsonObject) -> Response:
        """Send a signed request, and return the unsealed response. Raises: ConsoleError."""
        payload = json.dumps(body).encode()
        challenge = await self._exchange(
            Request(method="GET", path=CHALLENGE_PATH, headers={}, body=b"")
        )
        proof = RequestSignature.of(
            caller.credentials.secret_key,
            challenge=json.loads(_checked(challenge).body)["challenge"],
            nonce=secrets.token_hex(RANDOM_BYTES),
            method=method,
            path=path,
            body=payload,
        )
        key = caller.credentials
        browser = caller.browser
        headers = (
            CONSOLE_HEADERS | proof.headers | signer_headers(key.access_key, key.session_token)
        )
        response = await self._exchange(
            Request(
                method=method,
                path=path,
                headers=headers,
                body=payload,
                client=browser.address,
                scheme=browser.scheme,
                is_from_browser=True,
            )
        )
        plaintext = proof.unseal(response.body)
        if plaintext is None:  # Errors and the responses of public routes are not sealed.
            return response
        return replace(response, body=plaintext, content_type="application/json")

    async def _exchange(self, request: Request) -> Response:
        """Send a request to the core, and return its response of any status.

        Raises: NodeUnavailable if the connection fails during a GET. For other methods, it raises
        ConsoleError 502, because the request may have been applied.
        """
        try:
            return await self._send(request)
        except ConnectionError as error:
            if request.method == "GET":
                raise NodeUnavailable("This node does not answer. Try again.") from error
            message = "This node did not answer. The request may have been applied."
            raise ConsoleError(502, message) from error


def _checked(response: Response) -> Response:
    if response.status == 200:
        return response
    try:
        message = str(json.loads(response.body)["error"])
    except ValueError, KeyError:
        message = f"The node answered {response.status}."
    raise ConsoleError(response.status, message)
