"""Asks a node's admin listener, for the command line and for `demo`."""

from __future__ import annotations

import http.client
import json
import secrets
import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, closing, contextmanager, nullcontext, suppress
from dataclasses import dataclass
from typing import Any, Final

from sos.admin.fallback_server import WAITS_FIELD
from sos.admin.proof import CHALLENGE_PATH, RANDOM_BYTES, Proof
from sos.base.errors import SosError
from sos.config.loader import Address

ANSWER_S_MAX: Final = 15.0
_ANSWER_BYTES_MAX: Final = 16 * 1024 * 1024
_WORDS_CHARS_MAX: Final = 400
_RIGHT_ADDRESS: Final = "give the address of the node's admin listener (its --admin, or SOS_ADMIN)"


# Provides the secret that signs one request, given the node's challenge.
SecretSource = Callable[[str], AbstractContextManager[str]]


class AdminUnreachable(SosError):
    """No answer from the admin listener."""


class AnswerLost(AdminUnreachable):
    """A signed request was sent and not answered, so the node may have carried it out."""


class WaitsForRoom(AdminUnreachable):
    """Only the supervisor answers: the node starts again once its disk has room."""


class AdminRefused(SosError):
    """An answer, but not the one that was asked for; asking again gives the same."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AdminAnswer:
    """``body`` is the JSON document, or the text of a plain answer."""

    status: int
    body: Any

    @property
    def words(self) -> str:
        """What it says, as one short line: it may come from anybody."""
        said = self.field("error") or self.body
        return for_terminal(" ".join(str(said)[:_WORDS_CHARS_MAX].split()))

    def field(self, name: str) -> Any:  # noqa: ANN401 - JSON
        """Of a document; None if it is not there."""
        return self.body.get(name) if isinstance(self.body, dict) else None


def for_terminal(text: str) -> str:
    """What others wrote, for a terminal: control characters as escapes."""
    return "".join(one if one.isprintable() else ascii(one)[1:-1] for one in text)


def ask(
    address: Address,
    method: str,
    path: str,
    *,
    body: dict[str, Any] | None = None,
    root_secret_key: str | None = None,
    timeout_s: float = ANSWER_S_MAX,
) -> AdminAnswer:
    """One request; with ``root_secret_key`` a proved one (``proof``). Raises: AdminUnreachable, AdminRefused."""
    payload = b"" if body is None else json.dumps(body).encode()
    if root_secret_key is not None:
        source = fixed_secret(root_secret_key)
        return ask_signed(address, method, path, payload, source, timeout_s=timeout_s)
    with closing(_Connection(address, timeout_s)) as connection:
        return _answer(*connection.ask(method, path, payload, {}))


def fixed_secret(secret: str) -> SecretSource:
    """A source that provides ``secret`` for every challenge."""
    return lambda _: nullcontext(secret)


def ask_signed(
    address: Address,
    method: str,
    path: str,
    payload: bytes,
    source: SecretSource,
    *,
    timeout_s: float = ANSWER_S_MAX,
) -> AdminAnswer:
    """Send one signed request. Raises: AdminUnreachable, AdminRefused, and what ``source`` raises."""
    with closing(_Connection(address, timeout_s)) as connection:
        challenge, nonce = connection.challenge(), secrets.token_hex(RANDOM_BYTES)
        with source(challenge) as secret:
            proof = Proof.of(
                secret, challenge=challenge, nonce=nonce, method=method, path=path, body=payload
            )
            try:
                status, text = connection.ask(method, path, payload, proof.headers)
            except AdminUnreachable as error:
                raise AnswerLost(f"{error}; it may have done what was asked") from error
    opened = proof.unseal(text) if status == 200 else text
    if opened is None:
        raise AdminRefused(
            f"what answers at {address} is no node of this cluster: {_RIGHT_ADDRESS}"
        )
    return _answer(status, opened)


def ask_document(
    address: Address,
    method: str,
    path: str,
    *,
    body: dict[str, Any] | None = None,
    root_secret_key: str | None = None,
    has: str | None = None,
    timeout_s: float = ANSWER_S_MAX,
) -> dict[str, Any]:
    """The JSON of a success. ``has``: a field by which the answer of a node is known, where nothing proves it.

    Raises: AdminUnreachable, AdminRefused.
    """
    answer = ask(
        address, method, path, body=body, root_secret_key=root_secret_key, timeout_s=timeout_s
    )
    if answer.status != 200:
        raise AdminRefused(f"the node at {address} answered {answer.status}: {answer.words}")
    if not isinstance(answer.body, dict) or (has is not None and has not in answer.body):
        raise AdminRefused(f"what answers at {address} is no node: {_RIGHT_ADDRESS}")
    return answer.body


class _Connection:
    def __init__(self, address: Address, timeout_s: float) -> None:
        self._address = address
        self._timeout_s = timeout_s
        self._http = http.client.HTTPConnection(address.host, address.port, timeout=timeout_s)

    def ask(
        self, method: str, path: str, payload: bytes, headers: dict[str, str]
    ) -> tuple[int, bytes]:
        """Status and body. Raises: AdminUnreachable."""
        headers = {"Content-Type": "application/json", **headers}
        try:
            self._http.request(method, path, body=payload, headers=headers)
            with _deadline(self._http.sock, self._timeout_s):
                response = self._http.getresponse()
                text = response.read(_ANSWER_BYTES_MAX)
        except (OSError, http.client.HTTPException) as error:
            reason = getattr(error, "strerror", None) or type(error).__name__
            if isinstance(error, TimeoutError):
                reason = f"none within {self._timeout_s:.0f} s"
            raise AdminUnreachable(
                f"no answer from the admin listener at {self._address}: {reason}"
            ) from error
        if text.startswith(b"<?xml"):
            raise AdminUnreachable(f"{self._address} is an S3 port: {_RIGHT_ADDRESS}")
        if response.status == 503 and (answer := _answer(503, text)).field(WAITS_FIELD):
            raise WaitsForRoom(answer.words)
        return response.status, text

    def challenge(self) -> str:
        """Raises: AdminUnreachable, AdminRefused."""
        answer = _answer(*self.ask("GET", CHALLENGE_PATH, b"", {}))
        challenge = answer.field("challenge")
        if isinstance(challenge, str) and challenge.isascii() and challenge.isalnum():
            return challenge
        # Its kind of proof is never given: anybody could ask for one so, and use it.
        if answer.field("error") == "no such route":
            raise AdminRefused(
                f"the node at {self._address} runs an older release: ask one that is upgraded, or use the `sos` of that release"
            )
        raise AdminRefused(f"what answers at {self._address} is no node: {_RIGHT_ADDRESS}")

    def close(self) -> None:
        self._http.close()


@contextmanager
def _deadline(connection: socket.socket, seconds: float) -> Iterator[None]:
    """For all reads together: a socket's own time-out begins again with each byte. Raises: TimeoutError."""
    is_over = threading.Event()
    # Its own descriptor: ``http.client`` closes the other one when it sees fit.
    with connection.dup() as own:

        def end() -> None:
            is_over.set()
            with suppress(OSError):
                own.shutdown(socket.SHUT_RDWR)

        timer = threading.Timer(seconds, end)
        timer.start()
        try:
            yield
        finally:
            timer.cancel()
            timer.join()
            if is_over.is_set():
                raise TimeoutError


def _answer(status: int, text: bytes) -> AdminAnswer:
    try:
        return AdminAnswer(status=status, body=json.loads(text))
    except (ValueError, RecursionError):
        return AdminAnswer(status=status, body=text.decode(errors="replace"))
