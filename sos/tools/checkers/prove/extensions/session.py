"""A client that sends each request to a random endpoint, and retries through the others."""

import asyncio
import json
import random
from collections.abc import Awaitable, Callable, Sequence
from typing import Any

from sos.tools.checkers.prove.extensions.evidence import Evidence
from sos.tools.checkers.prove.s3 import Outcome, OutcomeKind, Store
from sos.tools.checkers.prove.workload import RequestRateLimiter, Tally

Request = Callable[[Store], Awaitable[Outcome]]

_BACK_OFF_S_MIN = 0.05
_BACK_OFF_S_MAX = 1.0
# A client gives up on a silent endpoint early, and so retries while its request may still commit.
# Each retry waits twice as long, so that a slow store also makes progress.
_FIRST_TIMEOUT_S = 2.0
_TIMEOUT_S_MAX = 60.0


class Session:
    """Sends one request at a time under the run's rate limit. ``stores`` has one per endpoint."""

    def __init__(
        self, stores: Sequence[Store], limiter: RequestRateLimiter, tally: Tally, evidence: Evidence
    ) -> None:
        self.stores = stores
        self.random = random.Random()  # noqa: S311 - no secret
        self.endpoint = ""  # the name of the endpoint that received the latest request
        self._limiter = limiter
        self._tally = tally
        self._evidence = evidence
        self._failed: Store | None = None
        self._back_off_s = 0.0

    def close(self) -> None:
        for store in self.stores:
            store.close()

    async def send(
        self, request: Request, *, store: Store | None = None, timeout_s: float = _FIRST_TIMEOUT_S
    ) -> Outcome:
        """Make one attempt. After a failure, back off and prefer another endpoint."""
        others = [candidate for candidate in self.stores if candidate is not self._failed]
        store = store or self.random.choice(others or self.stores)
        await asyncio.sleep(self._back_off_s)
        await self._limiter.acquire()
        self.endpoint = store.endpoint.name
        try:
            async with asyncio.timeout(timeout_s):
                outcome = await request(store)
        except TimeoutError:
            store.close()
            reason = f"no response within {timeout_s:.0f} s"
            outcome = Outcome(fate=OutcomeKind.UNKNOWN, reason=reason)
        self._tally.requests += 1
        self._tally.bytes_received += len(outcome.body)
        if outcome.fate is OutcomeKind.DEFINITE:
            self._failed = None
            self._back_off_s = 0.0
        else:
            self._evidence.last_failure = outcome.reason
            self._failed = store
            self._back_off_s = min(max(self._back_off_s * 2, _BACK_OFF_S_MIN), _BACK_OFF_S_MAX)
        return outcome

    async def resolve(self, request: Request, *, timeout_s: float = _FIRST_TIMEOUT_S) -> Outcome:
        """Repeat an idempotent request until the store accepts or rejects it.

        The caller bounds the time by cancelling the task.
        """
        while is_transient(outcome := await self.send(request, timeout_s=timeout_s)):
            timeout_s = min(2 * timeout_s, _TIMEOUT_S_MAX)
        return outcome

    def count_sent(self, body: bytes) -> bytes:
        """Add a request body to the run's total, and return it."""
        self._tally.bytes_sent += len(body)
        return body


def is_transient(outcome: Outcome) -> bool:
    """Whether the request failed without a decision of the store."""
    if outcome.fate is OutcomeKind.REFUSED:
        return not outcome.reason.startswith(("3", "4"))
    return outcome.fate is OutcomeKind.UNKNOWN


def is_denied(outcome: Outcome) -> bool:
    """Whether the store rejected the keys or the signature, which says nothing about its state."""
    return outcome.reason.startswith(("401", "403"))


def status_of(outcome: Outcome) -> str:
    """Describe a response in a few words."""
    return outcome.reason or ("200" if outcome.is_ok else outcome.result)


def json_rows(outcome: Outcome, name: str) -> list[dict[str, Any]] | None:
    """Return the array of objects ``name`` in a JSON response, or None if there is none."""
    rows = json_field(outcome, name)
    return rows if isinstance(rows, list) and all(isinstance(row, dict) for row in rows) else None


def json_field(outcome: Outcome, name: str) -> object:
    """Return a field of a successful JSON response, or None."""
    try:
        document = json.loads(outcome.text) if outcome.is_ok else None
    except ValueError, RecursionError:
        return None
    return document.get(name) if isinstance(document, dict) else None


def etag_in(row: dict[str, Any]) -> str:
    """Return the unquoted ETag of a result or an event."""
    return str(row.get("etag") or "").strip('"')
