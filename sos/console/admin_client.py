"""Sends requests to the admin routes of the node's core."""

from __future__ import annotations

import json
import secrets
from dataclasses import replace

from sos.admin.messages import JsonObject, Request, RequestHandler, Response
from sos.admin.signing import CHALLENGE_PATH, RANDOM_BYTES, RequestSignature
from sos.config import root_keys_file
from sos.console.call import Caller
from sos.console.origin import Browser
from sos.console.responses import ConsoleError, NodeUnavailable
from sos.s3.auth.signer import Credentials


class AdminClient:
    """The core authenticates and audits these requests like those of the command line."""

    def __init__(self, send: RequestHandler, *, directory: str) -> None:
        self._send = send
        self._directory = directory

    def root_credentials(self) -> Credentials | None:
        """Return the root key from DATA/root-keys, which the core keeps current."""
        try:
            pair = root_keys_file.read_file(self._directory)
        except (OSError, ValueError):
            return None
        return Credentials(pair.access_key, pair.secret_key)

    def as_root(self, browser: Browser) -> Caller:
        """Return the caller for what the console does on its own behalf. Raises: ConsoleError."""
        credentials = self.root_credentials()
        if credentials is None:
            raise NodeUnavailable("The console cannot read DATA/root-keys. Restart the node.")
        return Caller(credentials=credentials, browser=browser)

    async def get_public(self, path: str) -> Response:
        """Read a route that needs no credential. Raises: ConsoleError."""
        return _checked(
            await self._exchange(Request(method="GET", path=path, headers={}, body=b""))
        )

    async def get_json(self, caller: Caller, path: str, body: JsonObject) -> JsonObject:
        """Read a route that needs the root key. Raises: ConsoleError."""
        document: JsonObject = json.loads(_checked(await self.send(caller, "GET", path, body)).body)
        return document

    async def send(self, caller: Caller, method: str, path: str, body: JsonObject) -> Response:
        """Send a signed request, and return the unsealed response. Raises: ConsoleError."""
        payload = json.dumps(body).encode()
        proof = RequestSignature.of(
            caller.credentials.secret_key,
            challenge=json.loads((await self.get_public(CHALLENGE_PATH)).body)["challenge"],
            nonce=secrets.token_hex(RANDOM_BYTES),
            method=method,
            path=path,
            body=payload,
        )
        client = caller.browser.address
        response = await self._exchange(
            Request(method=method, path=path, headers=proof.headers, body=payload, client=client)
        )
        plaintext = proof.unseal(response.body)
        if plaintext is None:  # Errors and the responses of public routes are not sealed.
            return response
        return replace(response, body=plaintext, content_type="application/json")

    async def _exchange(self, request: Request) -> Response:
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
    except (ValueError, KeyError):
        message = f"The node answered {response.status}."
    raise ConsoleError(response.status, message)
