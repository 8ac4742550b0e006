"""The routes of the cluster page, and root's access to the admin API."""

from __future__ import annotations

import asyncio
import json
from contextlib import suppress
from dataclasses import asdict
from typing import Annotated, Literal

import msgspec
from aiohttp import web

from sos.admin.messages import JsonObject
from sos.base.clock import Clock
from sos.base.errors import Unavailable
from sos.cluster.doctor.diagnosis import diagnose
from sos.config.model import Config
from sos.console.admin_client import AdminClient
from sos.console.call import Call, read_json
from sos.console.demo_control import control_node, is_demo
from sos.console.logins import Logins
from sos.console.responses import ConsoleError, NodeUnavailable, respond, respond_json
from sos.console.traffic import Traffic


class _AdminRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    method: Literal["GET", "POST"]
    path: Annotated[str, msgspec.Meta(pattern=r"\A/[a-z0-9/_-]{1,64}\Z")]
    body: JsonObject | None = None


class _DemoAction(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    action: str
    node: str


class ClusterRoutes:
    """Every key may see the cluster's state, which names no key and no object."""

    def __init__(self, config: Config, admin: AdminClient, logins: Logins, clock: Clock) -> None:
        self._config = config
        self._admin = admin
        self._logins = logins
        self._clock = clock
        self._traffic = Traffic()
        self._scraping = asyncio.Lock()

    async def overview(self, call: Call) -> web.StreamResponse:
        """Return the cluster's status and scrub progress, and this node's traffic."""
        status, scrub, _ = await asyncio.gather(
            self._document("/status"), self._document("/scrub"), self._sample_traffic()
        )
        traffic = [asdict(point) for point in self._traffic.points]
        return respond_json(
            {"status": status, "scrub": scrub, "traffic": traffic, "traffic_scope": "node"}
        )

    async def doctor(self, call: Call) -> web.StreamResponse:
        """Return the findings of `sos doctor`."""
        findings = [
            {
                "severity": finding.severity.value,
                "text": finding.what,
                "advice": finding.do,
                "runbook": finding.runbook.location,
            }
            for finding in diagnose(await self._document("/status"))
        ]
        return respond_json({"findings": findings})

    async def admin(self, call: Call) -> web.StreamResponse:
        """Call one admin route. The core checks the session's secret again."""
        await self._require_root(call)
        request = await read_json(call.raw, _AdminRequest)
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
        await self._require_root(call)
        request = await read_json(call.raw, _DemoAction)
        try:
            await control_node(self._config, request.action, request.node)
        except ValueError as error:
            raise ConsoleError(400, str(error)) from error
        except Unavailable as error:
            raise NodeUnavailable(str(error)) from error
        return respond_json({})

    async def _require_root(self, call: Call) -> None:
        if not await self._admin.is_root(call.session.credentials):
            raise ConsoleError(403, "Only the root key may manage keys, quotas and the cluster.")

    async def _document(self, path: str) -> JsonObject:
        document: JsonObject = json.loads((await self._admin.read_state(path)).body)
        return document

    async def _sample_traffic(self) -> None:
        """Scrape the metrics at most once per interval, however many pages are open."""
        if self._scraping.locked() or not self._traffic.is_due(self._clock.monotonic()):
            return
        async with self._scraping:
            with suppress(ConsoleError):  # The status is worth showing without a new point.
                scrape = await self._admin.read_state("/metrics")
                self._traffic.add_scrape(
                    scrape.body.decode(),
                    now_s=self._clock.monotonic(),
                    wall_s=self._clock.wall_ms() / 1000,
                )
