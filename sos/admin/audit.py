"""The audit log: one line per authenticated admin request, and a sample of the refused ones."""

import json
from collections.abc import Iterator, Sequence
from itertools import islice
from typing import Final

from sos.admin.authentication import Caller, NotAuthenticated
from sos.admin.messages import ROOT_ACCOUNT, JsonObject, Request, Response
from sos.admin.operations.declaration import Audit
from sos.admin.operations.resources import Lookup, OnBuckets
from sos.admin.routing import Stores
from sos.base.errors import Unavailable
from sos.base.names.bucket_names import is_bucket_name
from sos.base.reporting.telemetry import RateLimitedLog, log
from sos.base.timing.clock import Clock
from sos.shared.mirrors import ALL_BUCKETS

_POLL_GAP_S_MAX: Final = 10.0
_NAMES_MAX: Final = 100  # Each costs catalog lookups on the core's event loop.
_UNSIGNED_BODY_BYTES_MAX: Final = 4096  # The core parses no more for an unauthenticated client.


class AuditLog:
    """Writes the events ``admin.action`` and ``admin.refused``."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._throttled_log = RateLimitedLog(clock)
        self._last_polls: dict[str, tuple[JsonObject, float]] = {}  # line and time, by poller

    def action(
        self,
        audit: Audit,
        request: Request,
        caller: Caller,
        response: Response,
        resource: OnBuckets | None,
        names: Sequence[str] = (),
    ) -> None:
        """Log an authenticated request, unless it repeats a recent poll.

        ``response`` must not be sealed yet. A refused request has ``names`` from
        ``existing_names``.
        """
        line: JsonObject = {
            "action": audit.action,
            "credential": caller.credential.value,
            "access_key": caller.access_key,
            **caller.log_fields,
            "client": request.client,
            "status": response.status,
            **_named_bucket(resource, request.body),
        }
        # The arguments of a failed request may hold a secret that was pasted in place of an id.
        if response.status == 200:
            line["arguments"] = _fields(request.body, audit.arguments)
            line["result"] = _fields(response.body, audit.result)
        if names:
            line["names"] = list(names)
        is_repeated = audit.is_polled and self._record_poll(audit, line)
        if not is_repeated:
            log.info("admin.action", **line)

    def refusal(
        self,
        audit: Audit,
        request: Request,
        error: NotAuthenticated,
        resource: OnBuckets | None = None,
    ) -> None:
        """Log a failed authentication, at most once a minute per client, action and cause."""
        self._throttled_log.warning(
            "admin.refused",
            f"{request.client} {audit.action} {error.access_key} {error}",
            action=audit.action,
            access_key=error.access_key,
            client=request.client,
            status=error.status,
            why=str(error),
            **_named_bucket(resource, request.body[:_UNSIGNED_BODY_BYTES_MAX]),
        )

    def _record_poll(self, audit: Audit, line: JsonObject) -> bool:
        """Remember ``line``. Return whether it repeats its poller's last line and is not final."""
        now_s = self._clock.monotonic()
        poller = f"{line['access_key']} {line.get('arguments', {}).get(audit.poller, '')}"
        recent = {
            name: (last, at_s)
            for name, (last, at_s) in self._last_polls.items()
            if now_s - at_s < _POLL_GAP_S_MAX
        }
        self._last_polls = {**recent, poller: (line, now_s)}
        is_final = line.get("result", {}).get("state") in audit.final_states
        return not is_final and poller in recent and recent[poller][0] == line


async def existing_names(stores: Stores, body: bytes) -> list[str]:
    """Return the strings of a refused body that name something, and so cannot be secrets."""
    try:
        document = json.loads(body)
        texts = list(dict.fromkeys(islice(_strings_in(document), _NAMES_MAX)))
    except ValueError, RecursionError:
        return []
    account = document.get("account") if isinstance(document, dict) else None
    if not isinstance(account, str):
        account = ROOT_ACCOUNT
    try:
        identities = await stores.identities()
        return await identities.existing_names(account, texts)
    except Unavailable:
        return []


def _strings_in(value: object) -> Iterator[str]:
    if isinstance(value, str):
        yield value
    elif isinstance(value, dict | list):
        for item in value.values() if isinstance(value, dict) else value:
            yield from _strings_in(item)


def _named_bucket(resource: OnBuckets | None, body: bytes) -> JsonObject:
    """Return the field ``bucket`` if the body, which may be invalid, has a valid name for it."""
    if resource is None:
        return {}
    try:
        name = json.loads(body)["name" if resource.lookup is Lookup.NAME else "bucket"]
    except ValueError, RecursionError, KeyError, TypeError:
        return {}
    is_name = isinstance(name, str) and (name == ALL_BUCKETS or is_bucket_name(name))
    return {"bucket": name} if is_name else {}


def _fields(body: bytes, names: tuple[str, ...]) -> JsonObject:
    document = json.loads(body) if body and names else {}
    return {name: document[name] for name in names if name in document}
