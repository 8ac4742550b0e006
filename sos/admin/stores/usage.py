"""Merges the usage records of all members into one report about the whole store."""

import asyncio
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from functools import reduce
from typing import Final

from msgspec import Struct

from sos.admin.operations.usage import (
    MissingMember,
    MissingReason,
    UsageRange,
    UsageReport,
    UsageTotals,
)
from sos.base.names.node_id import name_of
from sos.base.reporting.traffic import NO_TRAFFIC, Traffic
from sos.catalog.schema.model import NodeId
from sos.cluster.local_member import LocalMember
from sos.cluster.usage.layout import DAY_S, HOUR_S, MINUTE_S
from sos.cluster.usage.steps import Step, decode_steps

# The length and the number of the steps in each range.
_STEPS: Final[dict[UsageRange, tuple[int, int]]] = {
    "hour": (MINUTE_S, 60),
    "day": (MINUTE_S, 24 * 60),
    "month": (HOUR_S, 30 * 24),
    "year": (DAY_S, 365),
}
# Members notice a peer's stop up to 3 s late, and each records at its own moment of a second.
_UNNOTICED_STOP_MS: Final = 3000
_UNRECORDED_MS_PER_MEMBER: Final = 1000


class Period(Struct, frozen=True):
    """A range that ends with the unfinished step that contains ``now_s``."""

    name: UsageRange
    now_s: int

    @property
    def starts_s(self) -> range:
        step_s, count = _STEPS[self.name]
        end_s = self.now_s - self.now_s % step_s + step_s
        return range(end_s - count * step_s, end_s, step_s)


async def usage_report(member: LocalMember, usage_range: UsageRange) -> UsageReport:
    """Ask every member for its steps, and merge them. This needs no leader and reads no disk."""
    period = Period(usage_range, member.usage.now_s())
    nodes = [member.node, *map(NodeId, sorted(member.raft.members.nodes - {member.node}))]
    answers = await asyncio.gather(*(_steps_of(member, node, period) for node in nodes))
    paths = {drive.name: drive.path for drive in member.drives()}
    missing = [
        MissingMember(name=paths.get(name_of(node), name_of(node)), reason=answer)
        for node, answer in zip(nodes, answers, strict=True)
        if not isinstance(answer, bytes)
    ]
    encoded = [answer for answer in answers if isinstance(answer, bytes)]
    # In the event loop, merging a day of minutes would delay Raft's heartbeats.
    return await asyncio.to_thread(merge_steps, period, encoded, missing)


async def _steps_of(member: LocalMember, node: NodeId, period: Period) -> bytes | MissingReason:
    starts_s = period.starts_s
    if node == member.node:
        steps = member.usage.encoded_steps(starts_s.step, starts_s[0], starts_s[-1])
    elif node not in member.connected():
        return "unreachable"
    else:
        steps = await member.usage_exchange.ask(node, starts_s.step, starts_s[0], starts_s[-1])
    return "no_answer" if steps is None else steps


def merge_steps(
    period: Period, encoded: Iterable[bytes], missing: list[MissingMember]
) -> UsageReport:
    """Build the report from the encoded steps of each member that has answered. Pure."""
    by_start: defaultdict[int, list[Step]] = defaultdict(list)
    for payloads in encoded:
        for start_s, step in decode_steps(payloads):
            by_start[start_s].append(step)
    records = [by_start[start_s] for start_s in period.starts_s]
    steps = [reduce(_combined, of_step) if of_step else None for of_step in records]
    spaces = [step and step.space for step in steps]
    total = sum((step.traffic for step in steps if step), NO_TRAFFIC)

    def rates(count_of: Callable[[Traffic], int]) -> list[float | None]:
        return [
            _rate(count_of(step.traffic), step.covered_ms) if step and step.covered_ms else None
            for step in steps
        ]

    def latencies(quantile: float) -> list[float | None]:
        return [step.traffic.latency_ms(quantile) if step else None for step in steps]

    return UsageReport(
        range=period.name,
        start_s=period.starts_s.start,
        step_s=period.starts_s.step,
        now_s=period.now_s,
        requests_per_s=rates(lambda traffic: traffic.requests),
        errors_per_s=rates(lambda traffic: traffic.errors),
        received_bytes_per_s=rates(lambda traffic: traffic.received_bytes),
        sent_bytes_per_s=rates(lambda traffic: traffic.sent_bytes),
        p50_ms=latencies(0.5),
        p99_ms=latencies(0.99),
        usable_bytes=[space.usable_bytes if space else None for space in spaces],
        raw_bytes=[space.raw_bytes if space else None for space in spaces],
        raw_used_bytes=[space.raw_used_bytes if space else None for space in spaces],
        is_incomplete=[_is_incomplete(of_step) for of_step in records],
        totals=UsageTotals(
            requests=total.requests,
            errors=total.errors,
            received_bytes=total.received_bytes,
            sent_bytes=total.sent_bytes,
            p50_ms=total.latency_ms(0.5),
            p99_ms=total.latency_ms(0.99),
        ),
        missing=missing,
    )


def _combined(first: Step, second: Step) -> Step:
    """Combine two members' records of one step.

    Each counts only its own traffic, but both record the whole store's space. The member that ran
    for longer supplies the space and the running time.
    """
    longer, shorter = (second, first) if second.covered_ms > first.covered_ms else (first, second)
    return Step(longer.covered_ms, first.traffic + second.traffic, longer.space or shorter.space)


def _is_incomplete(records: Sequence[Step]) -> bool:
    """Return whether a member saw more running time in a step than all records of it cover."""
    seen_ms = max((step.covered_ms + step.peers_s * 1000 for step in records), default=0)
    covered_ms = sum(step.covered_ms for step in records)
    return seen_ms - covered_ms > _UNNOTICED_STOP_MS + len(records) * _UNRECORDED_MS_PER_MEMBER


def _rate(count: int, covered_ms: int) -> float:
    """Return a rate per second with four digits, so that one error in a day is not zero."""
    return float(f"{count * 1000 / covered_ms:.4g}")
