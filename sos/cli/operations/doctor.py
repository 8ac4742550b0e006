"""`sos doctor`: diagnoses a cluster from one node's status, and recommends what to do."""

import json

import click
from rich.console import Console

from sos.admin.client import (
    AdminRefused,
    AdminUnreachable,
    Converting,
    WaitingForDiskSpace,
    older_node,
)
from sos.admin.operations.declaration import NoArguments
from sos.admin.operations.monitoring import LIST_FINDINGS
from sos.cli.credentials import data_option, signing_profile
from sos.cli.operations.status import fetch, tolerance_lines
from sos.cli.options import CommandFailed, fail
from sos.cli.replies import ask
from sos.cli.target.directories import is_missing
from sos.cli.target.flags import admin_option
from sos.net.address import Address
from sos.shared.mirrors import ALL_BUCKETS
from sos.status.doctor.diagnosis import diagnose
from sos.status.doctor.findings import Finding, Severity, strict_note
from sos.status.doctor.runbooks import Runbook
from sos.status.mirror_types import OTHER_ACCOUNTS_NOTE
from sos.status.status_types import ClusterStatus, parse_status


@click.command(short_help="Say what is wrong, and what to do about it.")
@admin_option
@data_option
@click.option("--json", "as_json", is_flag=True, help="Print one JSON list.")
@click.option("--strict", is_flag=True, help="Also fail for notes about access and mirrors.")
def doctor(admin: Address, data: str | None, as_json: bool, strict: bool) -> None:
    """Say what is wrong, what to do, and how many more failures the data can survive.

    The exit code is 1 if anything is broken or at risk. Three checks need an administrator's key:
    policies, the access settings of mirrors, and what holds the space of a nearly full store.
    """
    if data and is_missing(data):  # Otherwise the verdict would be about another node.
        fail(f"--data {data!r} does not exist: check the path and mounts", 2)
    status = None
    try:
        document = fetch(admin)
        if document.get("warnings") and "coded_warnings" not in document:
            fail(older_node(admin))  # The diagnosis would overlook these warnings.
        status = parse_status(document)
        findings = diagnose(document)
    except WaitingForDiskSpace as error:
        do = (
            "free space on that file system, or enlarge it (and mount it, if it is not mounted): "
            "the node then starts by itself, and nothing is lost; give --admin HOST:PORT of "
            "another node to see the rest of the cluster"
        )
        findings = [
            Finding(severity=Severity.BROKEN, runbook=Runbook.DISK_FULL, what=str(error), do=do)
        ]
    except Converting as error:
        do = "wait; its log shows the progress"
        findings = [
            Finding(severity=Severity.BROKEN, runbook=Runbook.NODE_DOWN, what=str(error), do=do)
        ]
    except AdminUnreachable as error:
        do = (
            "is the node running there? Look at its log; give --admin HOST:PORT of another node "
            "to see the rest of the cluster"
        )
        findings = [
            Finding(severity=Severity.BROKEN, runbook=Runbook.NODE_DOWN, what=str(error), do=do)
        ]
    if isinstance(status, ClusterStatus) and status.is_member and status.migration is None:
        findings += _protection_findings(admin, data, is_expected=strict or bool(status.mirrors))
    if as_json:
        click.echo(json.dumps([finding.as_json() for finding in findings], indent=2))
    else:
        _show(findings, "drive" if status and status.drives else "member")
        if isinstance(status, ClusterStatus):
            _show_facts(status, findings)
    if any(
        finding.severity is not Severity.NOTE or (strict and finding.fails_strict)
        for finding in findings
    ):
        raise SystemExit(1)


def _protection_findings(admin: Address, data: str | None, *, is_expected: bool) -> list[Finding]:
    """Fetch the findings that need an administrator's key.

    Health checks run without a key, so a failure is reported only if ``is_expected`` is set.
    """
    try:
        if not is_expected and (profile := signing_profile(data)) and profile.needs_program():
            return []
        rows = ask(admin, data, LIST_FINDINGS, NoArguments()).reply.findings
    except (CommandFailed, AdminRefused, AdminUnreachable) as error:
        what = f"policies and the access settings of mirrors were not checked: {error}"
        do = "run `sos doctor` with the root key"
        return [strict_note(Runbook.PROTECTION_UNCHECKED, what, do)] if is_expected else []
    return [Finding.from_row(row) for row in rows]


def _show_facts(status: ClusterStatus, findings: list[Finding]) -> None:
    for line in tolerance_lines(status):
        click.echo(line)
    if any(mirror.bucket == ALL_BUCKETS for mirror in status.mirrors):
        click.echo(f"sos mirror {OTHER_ACCOUNTS_NOTE}")
    tls = status.node_tls if len(status.members) > 1 and not status.drives else None
    if tls is None:
        return
    shown_under = Runbook.NODE_TLS if tls.key_rotation is None else Runbook.KEY_ROTATION
    if all(finding.runbook is not shown_under for finding in findings):
        click.echo(tls.describe())


def _show(findings: list[Finding], unit: str) -> None:
    console = Console(width=None if Console().is_terminal else 140)
    if not findings:
        console.print(f"nothing is wrong: every {unit} is reachable and in sync", markup=False)
    for finding in findings:
        console.print(f"{finding.severity.value}: {finding.what}", markup=False, soft_wrap=True)
        console.print(f"    {finding.do}", markup=False, soft_wrap=True)
        console.print(
            f"    runbook: sos help {finding.runbook.value}", markup=False, soft_wrap=True
        )
