"""The audit log: a line for each authenticated admin request, and some for the refused ones."""

from __future__ import annotations

import json
from math import inf
from typing import TYPE_CHECKING, Any, Final

from sos.admin.authentication import ROTATE_ROOT_PATH, Caller, NotAuthenticated
from sos.base.telemetry import Seldom, log

if TYPE_CHECKING:
    from sos.admin.http import Request, Response
    from sos.base.clock import Clock

# For each route: the action's name, and the fields of its request and of its answer that are logged.
_ACTIONS: Final[dict[tuple[str, str], tuple[str, tuple[str, ...], tuple[str, ...]]]] = {
    ("GET", "/accounts"): ("account.list", (), ()),
    ("POST", "/accounts"): ("account.create", ("name",), ("number",)),
    ("GET", "/keys"): ("key.list", (), ()),
    ("POST", "/keys"): (
        "key.create",
        ("name", "account", "access", "read_only", "buckets", "prefixes"),
        ("access_key",),
    ),
    ("POST", "/keys/rotate"): ("key.rotate", ("access_key",), ("access_key",)),
    ("POST", "/keys/revoke"): ("key.revoke", ("access_key",), ()),
    ("POST", ROTATE_ROOT_PATH): ("key.rotate-root", (), ("access_key",)),
    ("POST", "/member"): (
        "member.change",
        ("action", "name", "address", "new", "lost"),
        ("state",),
    ),
    ("POST", "/scrub"): ("scrub.start", (), ("request",)),
    ("GET", "/damaged"): ("damaged.list", (), ()),
}
_UNKNOWN: Final = ("unknown", (), ())
_POLL_GAP_S_MAX: Final = 10.0


class AuditLog:
    """Writes ``admin.action`` and ``admin.refused``."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._seldom = Seldom(clock)
        self._last_poll: dict[str, Any] = {}
        self._last_poll_s = -inf

    def action(self, request: Request, caller: Caller, response: Response) -> None:
        """Log an authenticated request. ``response`` is not sealed yet."""
        action, asked, answered = _ACTIONS.get((request.method, request.path), _UNKNOWN)
        line: dict[str, Any] = {
            "action": action,
            "credential": caller.credential.value,
            "access_key": caller.access_key,
            "client": request.client,
            "status": response.status,
        }
        # The arguments of a failed request may hold a secret that was pasted in place of an id.
        if response.status == 200:
            line["arguments"] = _fields(request.body, asked)
            line["result"] = _fields(response.body, answered)
        if request.path != "/member" or not self._is_repeated_poll(line):
            log.info("admin.action", **line)

    def refusal(self, request: Request, error: NotAuthenticated, *, status: int) -> None:
        """Log a request that was not authenticated: once a minute per client, action and cause."""
        action = _ACTIONS.get((request.method, request.path), _UNKNOWN)[0]
        self._seldom.warning(
            "admin.refused",
            f"{request.client} {action} {error.access_key} {error}",
            action=action,
            access_key=error.access_key,
            client=request.client,
            status=status,
            why=str(error),
        )

    def _is_repeated_poll(self, line: dict[str, Any]) -> bool:
        """`sos member` repeats its request until the change is done; only new states are logged."""
        now_s = self._clock.monotonic()
        is_repeated = line == self._last_poll and now_s - self._last_poll_s < _POLL_GAP_S_MAX
        self._last_poll, self._last_poll_s = line, now_s
        return is_repeated


def _fields(body: bytes, names: tuple[str, ...]) -> dict[str, Any]:
    document = json.loads(body) if body and names else {}
    return {name: document[name] for name in names if name in document}
