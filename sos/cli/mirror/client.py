"""The admin requests of the mirror commands, and the waits that consist of several."""

import math
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

from msgspec import Struct

from sos.admin.client import AdminUnavailable, AdminUnreachable, decode, older_node
from sos.admin.operations.declaration import Operation
from sos.admin.operations.mirrors import (
    LIST_MIRRORS,
    PREVIEW_PROTECTION,
    SYNC_MIRROR,
    Listing,
    MirrorReply,
    MirrorRow,
    Preview,
    PreviewedCommand,
    Selection,
)
from sos.base.timing.backoff import Backoff
from sos.cli.live_display import LiveLine
from sos.cli.options import fail
from sos.cli.replies import ask, checked
from sos.net.address import Address
from sos.shared.mirrors import ALL_BUCKETS
from sos.status.mirror_types import MirrorStatus

_POLL_S_MIN: Final = 0.05
_POLL_S_MAX: Final = 0.5
_SETTINGS_S_MAX: Final = 30.0
_OUTAGE_S_MAX: Final = 60.0  # Covers an election, or the restart of the node.


class MirrorClient(Struct, frozen=True):
    """Sends requests about one mirror, or about all. Any failure ends the command."""

    admin: Address
    data: str | None
    bucket: str

    def rows(self) -> list[MirrorRow]:
        return self.listing()["mirrors"]

    def listing(self) -> MirrorReply:
        reply = self.request(LIST_MIRRORS, Listing(self.bucket))
        if not all("rights_age_s" in row for row in reply["mirrors"]):
            fail(older_node(self.admin))
        return reply

    def request[Body](self, operation: Operation[Body, MirrorReply], body: Body) -> MirrorReply:
        answer = ask(self.admin, self.data, operation, body)
        return checked(answer.document, MirrorReply)

    def protection(
        self, command: PreviewedCommand = "verify", *, allow_namesakes: bool = False
    ) -> list[MirrorRow]:
        """Return the rows, each with the ``protection_differences`` that ``command`` reports."""
        preview = Preview(self.bucket, allow_namesakes, command, fetch_rights=command == "verify")
        return self.request(PREVIEW_PROTECTION, preview)["mirrors"]

    def await_settings(self, ids: set[str]) -> None:
        """Wait a short time for new mirrors to receive their source's settings."""
        deadline_s = time.monotonic() + _SETTINGS_S_MAX
        backoff = Backoff(_POLL_S_MIN, _POLL_S_MAX)
        while time.monotonic() < deadline_s:
            rows = _retrying(self.rows, deadline_s, AdminUnavailable, AdminUnreachable)
            new = (row for row in rows if row["id"] in ids)
            if all(row["has_source_settings"] or row["error"] for row in new):
                return
            time.sleep(backoff.next_pause_s())

    def catch_up(self, timeout_s: float | None) -> list[MirrorRow]:
        """Wait for the source's earlier writes, and return each mirror's row with ``caught_up``.

        A mirror records the revision that it had before it asked the source for a state. A state
        with the revision of this call was therefore read after the call began, whatever the clocks
        say. Paused and stopped mirrors are not awaited. The row ``ALL_BUCKETS`` is returned only if
        a bucket of the source may lack a mirror.
        """
        deadline_s = time.monotonic() + (timeout_s or math.inf)
        sync = partial(self.request, SYNC_MIRROR, Selection(self.bucket))
        synced = _retrying(sync, deadline_s, AdminUnavailable)["mirrors"]
        backoff = Backoff(_POLL_S_MIN, _POLL_S_MAX)
        goals = {row["id"]: row["revision"] for row in synced}
        with LiveLine() as line:
            while True:
                time.sleep(backoff.next_pause_s())
                rows = _retrying(self.rows, deadline_s, AdminUnavailable, AdminUnreachable)
                if goals.keys() - {row["id"] for row in rows}:
                    fail("a mirror was promoted or removed during the wait")
                for row in rows:
                    if row["id"] in goals:
                        row["caught_up"] = row["reached_revision"] >= goals[row["id"]]
                    else:  # It was added during the wait, so any state is late enough.
                        row["caught_up"] = row["reached_ms"] is not None
                running = (row for row in rows if row["state"] not in ("paused", "stopped"))
                awaited = [row for row in running if not row["caught_up"]]
                if not awaited or time.monotonic() >= deadline_s:
                    return [row for row in rows if not _has_found_all(row)]
                line.show(describe(awaited[0]))

    def end[Body](self, operation: Operation[Body, MirrorReply], body: Body) -> MirrorReply:
        """Promote or remove. A round that is being applied has to finish first."""
        ended: list[MirrorRow] = []
        backoff = Backoff(_POLL_S_MIN, _POLL_S_MAX)
        with LiveLine() as line:
            while True:
                result = self.request(operation, body)
                ended += result["mirrors"]
                if not result["busy"]:
                    return {"mirrors": ended, "refused": result["refused"]}
                line.show(f"{result['busy'][0]} is applying a round")
                time.sleep(backoff.next_pause_s())


def _has_found_all(row: MirrorRow) -> bool:
    return bool(row["bucket"] == ALL_BUCKETS and row["caught_up"] and not row["error"])


def _retrying[T](request: Callable[[], T], deadline_s: float, *errors: type[Exception]) -> T:
    deadline_s = min(deadline_s, time.monotonic() + _OUTAGE_S_MAX)
    while time.monotonic() < deadline_s:
        with suppress(*errors):
            return request()
        time.sleep(_POLL_S_MAX)
    return request()


def describe(row: MirrorRow) -> str:
    return decode(row, MirrorStatus).describe()
