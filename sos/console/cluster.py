"""The routes of the cluster page, and the pages' access to the admin API."""

import asyncio
import json
from contextlib import suppress
from typing import Annotated, Final, Literal

import msgspec
from aiohttp import web

from sos.admin import console_calls
from sos.admin.console_messages import CLUSTER_ACTION
from sos.admin.messages import JsonObject
from sos.admin.operations.declaration import NoArguments
from sos.admin.operations.monitoring import LIST_FINDINGS
from sos.admin.operations.public import SCRUB_PATH, STATUS_PATH
from sos.admin.routes import ROUTES
from sos.base.errors import Unavailable
from sos.base.names.admin_actions import Admin
from sos.base.text.validation import text_form
from sos.base.timing.clock import Clock
from sos.config.model import Config
from sos.console.admin_client import AdminClient
from sos.console.call import Call, read_json, read_range
from sos.console.demo_control import control_node, is_demo
from sos.console.logins import Logins
from sos.console.responses import ConsoleError, NodeUnavailable, respond, respond_json
from sos.status.doctor.diagnosis import diagnose
from sos.status.doctor.findings import Finding

_PROTECTION_INTERVAL_S: Final = 20.0  # That check reads every policy and every mirror.


class _AdminRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    method: Literal["GET", "POST"]
    path: Annotated[str, text_form("/[a-z0-9/_-]{1,64}", "a path such as /status")]
    body: JsonObject | None = None


class _DemoAction(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    action: str
    node: str


class ClusterRoutes:
    """The cluster's state names no key and no object, but the buckets of every account."""

    def __init__(self, config: Config, admin: AdminClient, logins: Logins, clock: Clock) -> None:
        self._config = config
        self._admin = admin
        self._logins = logins
        self._clock = clock
        self._protection: list[Finding] = []  # These need sos:AdminCluster.
        self._protection_due_s = 0.0

    async def overview(self, call: Call) -> web.StreamResponse:
        """Return the cluster's status, findings and scrub progress."""
        await self._require_cluster_access(call)
        status, scrub = await asyncio.gather(
            self._document(STATUS_PATH), self._document(SCRUB_PATH)
        )
        findings = await self._findings(call, status)
        return respond_json({"status": status, "findings": findings, "scrub": scrub})

    async def usage(self, call: Call) -> web.StreamResponse:
        """Return the whole store's usage records for the `range` in the query."""
        await self._require_cluster_access(call)
        arguments = {"usage_range": read_range(call)}
        return respond_json(await self._admin.ask_core("GET", console_calls.USAGE, arguments))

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
        if not (await self._logins.profile(call)).may_see_cluster:
            raise ConsoleError(
                403,
                "The cluster's state needs a key of the root account without limits. A user also "
                f"needs the permission {CLUSTER_ACTION}.",
            )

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


def _finding_json(finding: Finding) -> JsonObject:
    return {
        "severity": finding.severity.value,
        "text": finding.what,
        "advice": finding.do,
        "runbook": finding.runbook.location,
    }
