"""Probes, status, metrics and the challenge for signed requests, and root's findings."""

from __future__ import annotations

from sos.admin.operations.declaration import Audit, NoArguments, Operation
from sos.base.admin_actions import Admin

LIST_FINDINGS = Operation(
    "GET",
    "/findings",
    body=NoArguments,
    needs=Admin.CLUSTER,
    audit=Audit("findings.list", is_polled=True),
)
