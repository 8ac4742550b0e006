"""`sos doctor`: diagnoses a cluster from one node's status, and recommends what to do."""

from __future__ import annotations

import json

import click
from rich.console import Console

from sos.admin.client import AdminUnreachable, WaitingForDiskSpace
from sos.cli.credentials import data_option
from sos.cli.operations.status import fetch
from sos.cli.options import admin_option
from sos.cluster.doctor.diagnosis import diagnose
from sos.cluster.doctor.findings import Finding, Severity
from sos.cluster.doctor.runbooks import Runbook
from sos.cluster.health.status_types import ClusterStatus, parse_status
from sos.cluster.health.tolerance import describe_disk_loss
from sos.net.address import Address


@click.command(short_help="Say what is wrong, and what to do about it.")
@admin_option
@data_option
@click.option("--json", "as_json", is_flag=True, help="Print one JSON list.")
def doctor(admin: Address, data: str | None, as_json: bool) -> None:
    """Say what is wrong, what to do, and how many more failures the data can survive.

    The exit code is 1 if anything is broken or at risk.
    """
    status = None
    try:
        document = fetch(admin)
        status, findings = parse_status(document), diagnose(document)
    except WaitingForDiskSpace as error:
        do = (
            "free space on that file system, or enlarge it (and mount it, if it is not mounted): "
            "the node then starts by itself, and nothing is lost; give --admin HOST:PORT of "
            "another node to see the rest of the cluster"
        )
        findings = [
            Finding(severity=Severity.BROKEN, runbook=Runbook.DISK_FULL, what=str(error), do=do)
        ]
    except AdminUnreachable as error:
        do = (
            "is the node running there? Look at its log; give --admin HOST:PORT of another node "
            "to see the rest of the cluster"
        )
        findings = [
            Finding(severity=Severity.BROKEN, runbook=Runbook.NODE_DOWN, what=str(error), do=do)
        ]
    if as_json:
        click.echo(json.dumps([finding.as_json() for finding in findings], indent=2))
    else:
        _show(findings)
        if isinstance(status, ClusterStatus):
            _show_facts(status, findings)
    if any(finding.severity is not Severity.NOTE for finding in findings):
        raise SystemExit(1)


def _show_facts(status: ClusterStatus, findings: list[Finding]) -> None:
    if status.tolerance is not None and status.is_member:
        click.echo(status.tolerance.describe())
    if risk := describe_disk_loss(status):
        click.echo(risk)
    tls = status.node_tls if len(status.members) > 1 else None
    if tls is not None and all(finding.what != tls.describe() for finding in findings):
        click.echo(tls.describe())


def _show(findings: list[Finding]) -> None:
    console = Console(width=None if Console().is_terminal else 140)
    if not findings:
        console.print("nothing is wrong: every member is reachable and in sync", markup=False)
    for finding in findings:
        console.print(f"{finding.severity.value}: {finding.what}", markup=False, soft_wrap=True)
        console.print(f"    {finding.do}", markup=False, soft_wrap=True)
        console.print(f"    runbook: {finding.runbook.location}", markup=False, soft_wrap=True)
