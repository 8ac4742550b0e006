"""The audit log: one line per authenticated admin request, and a sample of the refused ones."""

from __future__ import annotations

import json
from typing import Final

from sos.admin.authentication import Caller, NotAuthenticated
from sos.admin.messages import JsonObject, Request, Response
from sos.admin.operations.declaration import Audit
from sos.base.clock import Clock
from sos.base.telemetry import RateLimitedLog, log

_POLL_GAP_S_MAX: Final = 10.0


class AuditLog:
    """Writes the events ``admin.action`` and ``admin.refused``."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._throttled_log = RateLimitedLog(clock)
        self._last_polls: dict[str, tuple[JsonObject, float]] = {}  # line and time, by poller

    def action(self, audit: Audit, request: Request, caller: Caller, response: Response) -> None:
        """Log an authenticated request. ``response`` must not be sealed yet."""
        line: JsonObject = {
            "action": audit.action,
            "credential": caller.credential.value,
            "access_key": caller.access_key,
            **caller.log_fields,
            "client": request.client,
            "status": response.status,
        }
        # The arguments of a failed request may hold a secret that was pasted in place of an id.
        if response.status == 200:
            line["arguments"] = _fields(request.body, audit.arguments)
            line["result"] = _fields(response.body, audit.result)
        if not (audit.is_polled and self._is_repeated_poll(audit, line)):
            log.info("admin.action", **line)

    def refusal(self, audit: Audit, request: Request, error: NotAuthenticated) -> None:
        """Log a failed authentication, at most once a minute per client, action and cause."""
        self._throttled_log.warning(
            "admin.refused",
            f"{request.client} {audit.action} {error.access_key} {error}",
            action=audit.action,
            access_key=error.access_key,
            client=request.client,
            status=error.status,
            why=str(error),
        )

    def _is_repeated_poll(self, audit: Audit, line: JsonObject) -> bool:
        now_s = self._clock.monotonic()
        poller = f"{line['access_key']} {line.get('arguments', {}).get(audit.poller, '')}"
        recent = {
            name: (last, at_s)
            for name, (last, at_s) in self._last_polls.items()
            if now_s - at_s < _POLL_GAP_S_MAX
        }
        self._last_polls = {**recent, poller: (line, now_s)}
        return poller in recent and recent[poller][0] == line


def _fields(body: bytes, names: tuple[str, ...]) -> JsonObject:
    document = json.loads(body) if body and names else {}
    return {name: document[name] for name in names if name in document}
