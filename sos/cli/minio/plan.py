"""`sos minio plan`, which is the start of `sos minio server` without its writes.

``read_start`` finds what the start decides before it writes. A start then reads MinIO's volume, and
the plan does so with the same survey or review. This module has no rule of its own, except that
MinIO and any running SOS will have stopped.
"""

import math
import secrets
import sys
import tempfile
from collections.abc import Mapping
from contextlib import ExitStack, closing
from copy import replace
from pathlib import Path
from typing import Any

import click

from sos.base.errors import EXIT_USAGE, SosError, StartRefused
from sos.base.reporting.log_text import printable
from sos.base.reporting.priorities import write_error
from sos.cli.minio.plan_output import Plan, print_json, print_text
from sos.cli.minio.released_ports import is_released
from sos.cli.minio.start import Start, read_start
from sos.config.assembly import ACCESS_KEY_PATTERN
from sos.config.model import Config
from sos.node.startup.objections import Objections
from sos.node.startup.preflight import check_like
from sos.tools.movers.conversion import state
from sos.tools.movers.conversion.findings import Fate, Finding, Findings, Subject, temporary_files
from sos.tools.movers.conversion.obstacles import conversion_obstacles
from sos.tools.movers.conversion.request import Request, say
from sos.tools.movers.conversion.review import compare_volume, judge_writes
from sos.tools.movers.conversion.source import Source
from sos.tools.movers.conversion.start import Action, keeping_folders
from sos.tools.movers.conversion.survey import Survey
from sos.tools.movers.conversion.watch import conversion_wait_s, may_be_running
from sos.tools.transfer.runner import Interrupted

assert sys.platform == "linux"


def show_plan(server: click.Command, given: Mapping[str, Any]) -> int:
    """Print what ``server`` would do with the parameters ``given``, and return the exit code."""
    start = read_start(server, given, is_released)
    with temporary_files(), ExitStack() as stack:
        plan = _make_plan(start, stack)
        (print_json if given["json"] else print_text)(plan)
    if stops := plan.refusals_and_waits:
        more = f" (and {len(stops) - 1} more)" if stops[1:] else ""
        write_error(f"sos: {printable(stops[0])}{more}\n")
        return EXIT_USAGE
    if plan.route is not None and plan.route.action is Action.CREATE:
        # Scripts switch over after exit code 0, which must not follow a wrong path or mount.
        write_error("sos: no volume of MinIO is here, so a start would create an empty store\n")
        return EXIT_USAGE
    return 1 if plan.conversion_obstacles else 0


def _make_plan(start: Start, stack: ExitStack) -> Plan:
    request = start.request
    route = start.route
    objections = start.objections
    survey = None
    obstacles = []
    is_estimate = False
    wait_s = 0.0
    if route is not None and route.is_inner:
        is_estimate = may_be_running(request)
        activity_ns = tuple(map(state.last_activity_ns, request.sources))
        if route.action is Action.CONVERT:
            with objections.noting():
                survey = _survey(start, route.record, stack, objections)
                obstacles = conversion_obstacles(request, survey, route.record, activity_ns)
            wait_s = conversion_wait_s(request)
        elif any(activity_ns):  # The volume is converted, and MinIO's files are still there.
            if route.action is Action.REVIEW:
                _review(request, route.record, activity_ns, objections)
            try:  # The survey only informs the operator, so its failure is no refusal.
                survey = _survey(start.with_new_conversion(), state.Record(), stack, Objections())
                survey.disk_needs.clear()
            except StartRefused as error:
                say(f"cannot list what a new conversion would do: {error}", "warning")
        is_estimate |= may_be_running(request)  # MinIO may have started during the survey.
    objections.add(start.later_objections)
    findings = survey.findings if survey else stack.enter_context(closing(Findings()))
    for warning in objections.ignored:
        findings.add(Finding(Fate.LOST, Subject.SETTING, "", warning))
    return Plan(
        route=route,
        host_count=len(start.config.hosts),
        objections=objections,
        conversion_obstacles=obstacles,
        findings=findings,
        survey=survey,
        is_estimate=is_estimate,
        wait_s=math.ceil(wait_s),
    )


def _survey(start: Start, record: state.Record, stack: ExitStack, objections: Objections) -> Survey:
    """Survey the volume, and add the warnings of the node that serves it. Raises: StartRefused."""
    assert start.route is not None
    request = start.request
    scratch = stack.enter_context(tempfile.TemporaryDirectory(prefix="sos-plan-"))

    def check_trial(trial: Path) -> None:
        folders = survey.digests.next_record(()).folders
        objections.add(check_like(keeping_folders(start.config, folders), trial))

    try:
        source = Source(request, is_converted=start.route.action is not Action.CONVERT)
        survey = stack.enter_context(closing(Survey(request, source, record)))
        survey.run(_with_trial_root_keys(start.config), Path(scratch, "trial"), check_trial)
    except SosError as error:  # A start ends with any such error of its conversion.
        if isinstance(error, Interrupted):
            raise SystemExit(error.exit_code) from None
        raise StartRefused(str(error)) from error
    return survey


def _with_trial_root_keys(config: Config) -> Config:
    """Return ``config`` with a random root secret. An invalid root access key is replaced too."""
    user = config.secrets.root_access_key
    trial_secrets = replace(
        config.secrets,
        root_access_key=user if ACCESS_KEY_PATTERN.match(user) else secrets.token_hex(8),
        root_secret_key=secrets.token_hex(16),
    )
    return replace(config, secrets=trial_secrets)


def _review(
    request: Request, record: state.Record, activity_ns: tuple[int, ...], objections: Objections
) -> None:
    """Add the warning or refusal that a start would give if MinIO wrote after the conversion."""
    _, finding = compare_volume(request, record, activity_ns)
    with objections.noting():
        may_start_over = not record.has_cleanup_begun
        if warning := judge_writes(request, record, finding, may_start_over=may_start_over):
            objections.add(Objections(warnings=[warning]))
