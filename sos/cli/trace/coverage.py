"""Finds what a trace is missing: dropped requests, and members that are not traced. Pure."""

from collections import Counter
from typing import TYPE_CHECKING, Final

from msgspec import Struct

from sos.base.reporting.trace import TRACES_MAX

if TYPE_CHECKING:
    from sos.admin.operations.trace import GatewayBatch, TracePage

# Silence is counted in pages, so that a suspended command does not blame the gateways.
SILENT_PAGES_MAX: Final = 15


class _Gateway(Struct, frozen=True):
    """What a gateway reported last, and in which page."""

    page: int
    recording: str | None
    matched: int


class _Member(Struct):
    polled_since_page: int
    gateway_count: int = 1
    gateways: dict[int, _Gateway] = {}
    problem: str | None = None  # The last one reported. Empty if traced, and None if not yet known.


class Coverage:
    """Turns the pages of one trace into notes for the user."""

    def __init__(self) -> None:
        self._page = 0
        self._members: dict[str, _Member] = {}
        self._is_announced = False

    def notes(self, page: TracePage) -> list[str]:
        """Return what has been lost, and what has changed, since the previous page."""
        self._page += 1
        notes = [f"{name} has left the cluster" for name in self._members.keys() - page.members]
        self._members = {
            name: self._members.get(name) or _Member(self._page) for name in sorted(page.members)
        }
        notes += self._losses([batch for batch in page.batches if batch.node in page.members])
        for name, member in self._members.items():
            if obstacle := page.members[name]:
                member.polled_since_page = self._page
            problem = obstacle or self._gateway_problem(member)
            if problem is None or problem == member.problem:
                continue
            member.problem = problem
            if problem:
                notes.append(f"requests to {name} are missing: {problem}")
            elif self._is_announced:
                notes.append(f"now tracing {name}")
        return notes + self._announcement()

    def _losses(self, batches: list[GatewayBatch]) -> list[str]:
        dropped: Counter[str] = Counter()
        interrupted = set()
        for batch in batches:
            member = self._members[batch.node]
            dropped[batch.node] += batch.matched - len(batch.requests)
            if (last := member.gateways.get(batch.gateway)) and last.recording:
                if last.recording == batch.recording:
                    dropped[batch.node] -= last.matched
                else:
                    interrupted.add(batch.node)
            member.gateway_count = batch.gateway_count
            member.gateways[batch.gateway] = _Gateway(self._page, batch.recording, batch.matched)
        gaps = [
            f"requests to {name} may be missing: a gateway restarted, or was not polled in time"
            for name in sorted(interrupted)
        ]
        return gaps + [
            f"dropped {count:,} of the lines from {name}: use a narrower filter or a faster output"
            for name, count in sorted(dropped.items())
            if count > 0
        ]

    def _gateway_problem(self, member: _Member) -> str | None:
        """Return why a gateway is not traced, "" if all are, or None while answers are due."""
        since_page = max(member.polled_since_page, self._page - SILENT_PAGES_MAX)
        answers = [
            gateway
            for number, gateway in member.gateways.items()
            if number < member.gateway_count and gateway.page >= since_page
        ]
        if any(gateway.recording is None for gateway in answers):
            return f"it serves {TRACES_MAX} other traces"
        if len(answers) == member.gateway_count:
            return ""
        if since_page == member.polled_since_page:
            return None
        if not answers:
            return "it does not answer"
        return f"only {len(answers)} of its {member.gateway_count} gateways answered"

    def _announcement(self) -> list[str]:
        """Return the opening note, once it is known of every member whether it is traced."""
        if self._is_announced or any(member.problem is None for member in self._members.values()):
            return []
        self._is_announced = True
        traced = [name for name, member in self._members.items() if not member.problem]
        return [f"tracing {', '.join(traced) or 'no node yet'}; Ctrl-C stops"]
