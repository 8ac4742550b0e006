"""Probes, status, metrics and the challenge for signed requests, and root's findings."""

import asyncio
import os
from importlib import import_module
from typing import Final

from sos.admin.messages import Response, error_response, json_response
from sos.admin.operations import monitoring as ops
from sos.admin.operations.codes import Code
from sos.admin.operations.declaration import NoArguments
from sos.admin.operations.public import (
    DRIVE_METRICS_PATH,
    LIVENESS_PATH,
    MAY_STOP_PATH,
    METRICS_PATH,
    READINESS_PATH,
    STATUS_PATH,
)
from sos.admin.routes.table import ROUTES
from sos.admin.routing import Call, PublicCall, Scheduling
from sos.admin.signing import CHALLENGE_PATH
from sos.admin.stores.converted_keys import converted_key_findings
from sos.admin.stores.space_findings import space_findings
from sos.cluster.reporting.status import leader_rows
from sos.config.drive_paths import CONVERSION_RECORD

_PROMETHEUS_TYPE: Final = "text/plain; version=0.0.4; charset=utf-8"


@ROUTES.public_get(LIVENESS_PATH, Scheduling.IMMEDIATE, reveals_state=False)
async def liveness(call: PublicCall) -> Response:
    """Answer 200 while the process runs, even if the cluster has no majority."""
    return Response(status=200, body=b"ok\n")


@ROUTES.public_get(READINESS_PATH, Scheduling.COALESCED, reveals_state=False)
async def readiness(call: PublicCall) -> Response:
    """Answer 200 if a read barrier succeeds after the request has arrived, and 503 otherwise.

    The probe does not try a write or read a blob. While the store is migrated, the body of the 503
    shows the progress.
    """
    if await call.backend.is_ready():
        return Response(status=200, body=b"ready\n")
    why = call.backend.why_not_serving()
    return Response(status=503, body=f"not ready{why and ': '}{why}\n".encode())


@ROUTES.public_get(STATUS_PATH, Scheduling.COALESCED)
async def status(call: PublicCall) -> Response:
    """Return the state of the cluster as this node sees it. `sos status` shows this document."""
    return json_response(await call.backend.status())


@ROUTES.public_get(MAY_STOP_PATH)
async def may_stop(call: PublicCall) -> Response:
    """Return whether the member NAME `may_stop` now, and else the `reasons`.

    This route always needs a signature or the admin token. Each other member makes a synced write
    on all its disks first, which wakes them. The answer takes up to 30 s, or 60 s if disks may
    sleep. A name that no member has gives 404.
    """
    name = call.path.rpartition("/")[2]
    reasons = await call.backend.reasons_not_to_stop(name)
    if not reasons and name not in {
        row["name"] for row in (await call.backend.status())["members"]
    }:
        return error_response(404, "no member has that name", Code.NOT_FOUND)
    return json_response({"may_stop": not reasons, "reasons": reasons})


@ROUTES.public_get(METRICS_PATH, Scheduling.COALESCED)
async def metrics(call: PublicCall) -> Response:
    """Return the node's metrics in the Prometheus text format."""
    return Response(status=200, body=await call.backend.scrape(), content_type=_PROMETHEUS_TYPE)


@ROUTES.public_get(DRIVE_METRICS_PATH, Scheduling.COALESCED)
async def drive_metrics(call: PublicCall) -> Response:
    """Return the metrics of every drive that responds, with its path in the label `drive`.

    A node that is not one of several drives returns the same as for `/metrics`.
    """
    page = await call.backend.scrape_drives()
    return Response(status=200, body=page, content_type=_PROMETHEUS_TYPE)


@ROUTES.public_get(CHALLENGE_PATH, reveals_state=False)
async def challenge(call: PublicCall) -> Response:
    """Return a `challenge` with which to sign one request."""
    return json_response({"challenge": call.challenges.new()})


@ROUTES.serves(ops.LIST_FINDINGS)
async def list_findings(call: Call, _: NoArguments) -> Response:
    """Return the `findings` of `sos doctor` that name policies or buckets, unlike the status."""
    await asyncio.to_thread(import_module, "sos.admin.stores.findings")
    from sos.admin.stores.findings import protection_findings

    member = call.stores.member
    findings = await protection_findings(member.store.view, call.stores.buckets.kms_key)
    if overlooked := call.stores.overlooked_authority:
        findings += await converted_key_findings(member, overlooked)
    is_converted = await asyncio.to_thread(os.path.exists, member.data / CONVERSION_RECORD)
    rows = leader_rows(member) or []
    findings += await space_findings(member.store.view, rows, is_converted=is_converted)
    return json_response({"findings": [finding.as_json() for finding in findings]})
