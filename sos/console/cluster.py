"""The routes of the cluster page, and the pages' access to the admin API."""

from __future__ import annotations

import asyncio
import json
import re
from collections import Counter, deque
from contextlib import suppress
from dataclasses import asdict, dataclass
from typing import Annotated, Final, Literal

import msgspec
from aiohttp import web

from sos.admin.console_messages import CLUSTER_ACTION
from sos.admin.messages import JsonObject
from sos.admin.operations.declaration import NoArguments
from sos.admin.operations.monitoring import LIST_FINDINGS
from sos.admin.operations.public import METRICS_PATH, SCRUB_PATH, STATUS_PATH
from sos.admin.routes import ROUTES
from sos.base.errors import Unavailable
from sos.base.names.admin_actions import Admin
from sos.base.text.validation import text_form
from sos.base.timing.clock import Clock
from sos.config.model import Config
from sos.console.admin_client import AdminClient
from sos.console.call import Call, read_json
from sos.console.demo_control import control_node, is_demo
from sos.console.logins import Logins
from sos.console.responses import ConsoleError, NodeUnavailable, respond, respond_json
from sos.status.doctor.diagnosis import diagnose
from sos.status.doctor.findings import Finding

SAMPLE_INTERVAL_S: Final = 1.5
_GAP_S_MAX: Final = 90.0  # browsers run the timers of a hidden tab once a minute
_PROTECTION_INTERVAL_S: Final = 20.0  # That check reads every policy and every mirror.
_HISTORY_S: Final = 300.0
_SAMPLE: Final = re.compile(
    r"^(sos_s3_(?:requests_total|request_seconds_bucket)\{.*\}) (\S+)$", re.MULTILINE
)
_BOUND: Final = re.compile(r'\ble="([^"]+)"')


class _AdminRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    method: Literal["GET", "POST"]
    path: Annotated[str, text_form("/[a-z0-9/_-]{1,64}", "a path such as /status")]
    body: JsonObject | None = None


class _DemoAction(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    action: str
    node: str


class ClusterRoutes:
    """The cluster's state names no key and no object. A user needs a permission to see it."""

    def __init__(self, config: Config, admin: AdminClient, logins: Logins, clock: Clock) -> None:
        self._config = config
        self._admin = admin
        self._logins = logins
        self._clock = clock
        self._traffic = Traffic()
        self._scraping = asyncio.Lock()
        self._protection: list[Finding] = []  # These need sos:AdminCluster.
        self._protection_due_s = 0.0

    async def overview(self, call: Call) -> web.StreamResponse:
        """Return the cluster's status, findings and scrub progress, and this node's traffic."""
        await self._require_cluster_access(call)
        status, scrub, _ = await asyncio.gather(
            self._document(STATUS_PATH), self._document(SCRUB_PATH), self._sample_traffic()
        )
        traffic = [asdict(point) for point in self._traffic.points]
        return respond_json(
            {
                "status": status,
                "findings": await self._findings(call, status),
                "scrub": scrub,
                "traffic": traffic,
                "traffic_scope": "node",
            }
        )

    async def doctor(self, call: Call) -> web.StreamResponse:
        """Return the findings of `sos doctor`."""
        await self._require_cluster_access(call)
        status = await self._document(STATUS_PATH)
        return respond_json({"findings": await self._findings(call, status)})

    async def admin(self, call: Call) -> web.StreamResponse:
        """Call one admin route. The core authorizes it, unless it is public."""
        request = await read_json(call.raw, _AdminRequest)
        if request.method == "GET" and ROUTES.reveals_state(request.path):
            await self._require_cluster_right(call)
        reply = await self._admin.send(
            call.caller, request.method, request.path, request.body or {}
        )
        if reply.status == 403:
            await self._logins.check_key(call)
        return respond(reply.body, reply.status, headers={"Content-Type": reply.content_type})

    async def demo(self, call: Call) -> web.StreamResponse:
        """Kill or start a node of `sos demo`."""
        if not is_demo(self._config):
            raise ConsoleError(404, "Nodes can be killed and started only under `sos demo`.")
        await self._require_cluster_right(call)
        request = await read_json(call.raw, _DemoAction)
        try:
            await control_node(self._config, request.action, request.node)
        except ValueError as error:
            raise ConsoleError(400, str(error)) from error
        except Unavailable as error:
            raise NodeUnavailable(str(error)) from error
        return respond_json({})

    async def _require_cluster_right(self, call: Call) -> None:
        if not await self._logins.has(call, Admin.CLUSTER):
            raise ConsoleError(403, f"This needs the permission {Admin.CLUSTER}.")

    async def _require_cluster_access(self, call: Call) -> None:
        if not (call.session.is_plain_key or (await self._logins.profile(call)).may_see_cluster):
            raise ConsoleError(403, f"The cluster's state needs the permission {CLUSTER_ACTION}.")

    async def _findings(self, call: Call, status: JsonObject) -> list[JsonObject]:
        findings = diagnose(status)
        with suppress(ConsoleError):  # The status is worth showing without these findings.
            if await self._logins.has(call, Admin.CLUSTER):
                findings += await self._protection_findings(call)
        return [_finding_json(finding) for finding in findings]

    async def _protection_findings(self, call: Call) -> list[Finding]:
        if (now_s := self._clock.monotonic()) >= self._protection_due_s:
            self._protection_due_s = now_s + _PROTECTION_INTERVAL_S
            with suppress(ConsoleError):
                reply = await self._admin.perform(call.caller, LIST_FINDINGS, NoArguments())
                self._protection = [*map(Finding.from_row, reply.findings)]
        return self._protection

    async def _document(self, path: str) -> JsonObject:
        document: JsonObject = json.loads((await self._admin.read_state(path)).body)
        return document

    async def _sample_traffic(self) -> None:
        """Scrape the metrics at most once per interval, however many pages are open."""
        if self._scraping.locked() or not self._traffic.is_due(self._clock.monotonic()):
            return
        async with self._scraping:
            with suppress(ConsoleError):  # The status is worth showing without a new point.
                scrape = await self._admin.read_state(METRICS_PATH)
                self._traffic.add_scrape(
                    scrape.body.decode(),
                    now_s=self._clock.monotonic(),
                    wall_s=self._clock.wall_ms() / 1000,
                )


def _finding_json(finding: Finding) -> JsonObject:
    return {
        "severity": finding.severity.value,
        "text": finding.what,
        "advice": finding.do,
        "runbook": finding.runbook.location,
    }


@dataclass(frozen=True, slots=True, kw_only=True)
class TrafficPoint:
    """The interval that ends at ``time``, in Unix seconds. Errors are responses with status 5xx."""

    time: float
    requests_per_s: float
    errors_per_s: float
    p50_ms: float | None
    p99_ms: float | None


class Traffic:
    """The recent points. The console scrapes only while somebody has the cluster page open."""

    def __init__(self) -> None:
        self.points: deque[TrafficPoint] = deque()
        self._counts: dict[str, float] = {}
        self._scraped_s = -_GAP_S_MAX

    def is_due(self, now_s: float) -> bool:
        return now_s - self._scraped_s >= SAMPLE_INTERVAL_S

    def add_scrape(self, text: str, *, now_s: float, wall_s: float) -> None:
        """Add a scrape in the Prometheus text format. ``now_s`` is monotonic."""
        counts = {name: float(value) for name, value in _SAMPLE.findall(text)}
        elapsed_s = now_s - self._scraped_s
        if elapsed_s < _GAP_S_MAX:
            # A gateway that has restarted counts from zero.
            increases = {
                name: count - before if count >= (before := self._counts.get(name, 0)) else count
                for name, count in counts.items()
            }
            self.points.append(_point(increases, elapsed_s, wall_s))
        # A busy gateway can miss a scrape. Its earlier counts must stay, or they would count again.
        self._counts |= counts
        self._scraped_s = now_s
        while self.points and not 0 <= wall_s - self.points[0].time <= _HISTORY_S:
            self.points.popleft()


def _point(increases: dict[str, float], elapsed_s: float, wall_s: float) -> TrafficPoint:
    requests = errors = 0.0
    cumulative: Counter[float] = Counter()
    for name, increase in increases.items():
        if bound := _BOUND.search(name):
            cumulative[float(bound[1])] += round(increase)
        else:
            requests += increase
            errors += increase if 'status="5' in name else 0
    return TrafficPoint(
        time=wall_s,
        requests_per_s=round(requests / elapsed_s, 2),
        errors_per_s=round(errors / elapsed_s, 2),
        p50_ms=_quantile_ms(cumulative, 0.5),
        p99_ms=_quantile_ms(cumulative, 0.99),
    )


def _quantile_ms(cumulative: Counter[float], quantile: float) -> float | None:
    """Interpolate within the histogram bucket that holds the quantile, as Prometheus does."""
    rank = quantile * max(cumulative.values(), default=0)
    if not rank:
        return None
    lower_s = 0.0
    below = 0
    for upper_s, count in sorted(cumulative.items())[:-1]:  # The last bucket is unbounded.
        if count >= rank:
            return round(
                1000 * (lower_s + (upper_s - lower_s) * (rank - below) / (count - below)), 2
            )
        lower_s = upper_s
        below = count
    return 1000 * lower_s
