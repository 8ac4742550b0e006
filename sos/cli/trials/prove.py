"""`sos prove`: checks the consistency of any S3 store, with a verdict for each property."""

import asyncio
import math
import signal
import ssl
import sys
from collections.abc import Iterable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, NoReturn, TextIO, cast

import click
from click.core import ParameterSource
from rich.console import Console

from sos.cli.buckets.arguments import Bucket
from sos.cli.options import TRIMMED, UserPath
from sos.cli.quantities import Count, Timespan
from sos.cli.signing_options import signing_options
from sos.cli.trials.prove_output import PipeSafeOutput, print_report, show_progress
from sos.host.platform import require_linux
from sos.host.process.signals import STOP_SIGNALS, on_stop_signal
from sos.net.trust import verifying_context
from sos.tools.checkers.prove.client import Credentials
from sos.tools.checkers.prove.html_report import render
from sos.tools.checkers.prove.json_report import to_document
from sos.tools.checkers.prove.local import LocalCluster, NodeNotReady
from sos.tools.checkers.prove.nemesis import FAULTS, check_local
from sos.tools.checkers.prove.properties import EXTRAS
from sos.tools.checkers.prove.run import BucketInUse, Plan, Report, Run
from sos.tools.checkers.prove.s3 import Endpoint, parse_endpoint
from sos.tools.checkers.prove.verdict import Verdict

_EXIT: Final = {Verdict.HELD: 0, Verdict.VIOLATED: 1, Verdict.INCONCLUSIVE: 2}
_EXIT_INTERRUPTED: Final = 130
_PIPE_WIDTH: Final = 140  # The line width if the output is not a terminal.


@click.command()
@click.argument("endpoints", metavar="[ENDPOINT...]", nargs=-1, type=TRIMMED)
@signing_options
@click.option(
    "--bucket",
    type=Bucket(None, checks_name=False),
    metavar="NAME",
    default="",
    help="Use this existing, empty bucket. [default: create one]",
)
@click.option(
    "--minutes",
    metavar="N",
    type=Timespan(0.05, unit_s=60),
    default=5.0,
    help="The duration of the workload. [default: 5]",
)
@click.option(
    "--clients",
    metavar="N",
    type=Count(2, 64),
    default=9,
    help="The number of concurrent clients, at least one per endpoint. [default: 9]",
)
@click.option(
    "--rate",
    metavar="N",
    type=click.FloatRange(min=1),
    default=200.0,
    help="The limit on requests per second, for all clients together. [default: 200]",
)
@click.option(
    "--local",
    is_flag=True,
    help="Start three SOS nodes on this machine and inject faults: kills, pauses, partitions, "
    "wiped disks and full disks.",
)
@click.option(
    "--fault",
    "faults",
    type=click.Choice(FAULTS, case_sensitive=False),
    multiple=True,
    help="With --local, inject only this fault. May be repeated. [default: all]",
)
@click.option(
    "--no-extensions",
    is_flag=True,
    help="Do not check transactions, renames, the change feed and snapshots.",
)
@click.option("--first", is_flag=True, help="Stop at the first violation.")
@click.option(
    "--json",
    "json_file",
    metavar="FILE",
    type=UserPath(path_type=Path),
    help="Write the report to this file as JSON.",
)
@click.option(
    "--html",
    "html_file",
    metavar="FILE",
    type=UserPath(path_type=Path),
    help="Write the report to this file as HTML, with timelines.",
)
@click.option(
    "--ca",
    metavar="FILE",
    type=UserPath(exists=True),
    help="The CA certificates to trust for HTTPS.",
)
@click.option("--insecure", is_flag=True, help="Do not verify TLS certificates.")
def prove(
    endpoints: tuple[str, ...],
    access_key: str | None,
    secret_key: str | None,
    session_token: str,
    region: str,
    bucket: str,
    minutes: float,
    clients: int,
    rate: float,
    local: bool,
    faults: tuple[str, ...],
    no_extensions: bool,
    first: bool,
    json_file: Path | None,
    html_file: Path | None,
    ca: str | None,
    insecure: bool,
) -> None:
    """Check the consistency guarantees of any S3 endpoint.

    Concurrent clients write, read, list, copy and compare-and-swap a few keys through all endpoints
    of one store. A checker then searches for an order of events that explains every response. The
    run uses its own bucket and removes it at the end. If the store has SOS's transactions,
    change feed and snapshots, the run also checks those.

    The exit code is 0 if every supported property held, 1 if one was violated, and 2 if the run was
    inconclusive.
    """
    if bool(endpoints) == local:
        raise click.UsageError("give the endpoints of one store, or --local")
    if (faults and not local) or (bucket and local):
        raise click.UsageError("--fault goes with --local, and --bucket with endpoints")
    if not math.isfinite(minutes + rate):
        raise click.UsageError("--minutes and --rate take finite numbers")
    files = [path for path in (json_file, html_file) if path is not None]
    cluster = None
    if local:
        require_linux("`sos prove --local`")
        _truncate(files)
        cluster = LocalCluster()
        parsed = cluster.endpoints()
        credentials = cluster.credentials
    else:
        credentials = _credentials(access_key, secret_key, session_token, region)
        parsed = _parse(endpoints, client_tls_context(ca, insecure))
        _truncate(files)
    extras = frozenset() if local else EXTRAS  # SOS guarantees the optional properties.
    plan = Plan(
        endpoints=parsed,
        credentials=credentials,
        bucket=bucket,
        seconds=minutes * 60,
        clients=max(clients, len(parsed)),
        is_absent_ok=not local,
        requests_s=rate,
        is_enough=lambda judge: first and bool(judge.broken() - extras),
        extras=extras,
        checks_extensions=not no_extensions,
        requires_extensions=local,
        is_enough_evidence=lambda evidence: first and bool(evidence.violations),
    )
    _run_and_exit(plan, cluster, faults or FAULTS, json_file, html_file)


def _credentials(
    access_key: str | None, secret_key: str | None, session_token: str, region: str
) -> Credentials:
    """Return the credentials for a remote store. Raises: UsageError."""
    secret_key = (secret_key or "").strip("\r\n\t")  # The key may come from a CRLF file.
    if not access_key or not secret_key:
        raise click.UsageError(
            "--access-key and --secret-key are needed (or AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY)"
        )
    if _is_from_environment("session_token") and not _is_from_environment("access_key"):
        session_token = ""  # The token belongs to the keys in the environment.
    return Credentials(
        access_key=access_key, secret_key=secret_key, region=region, session_token=session_token
    )


def _run_and_exit(
    plan: Plan,
    cluster: LocalCluster | None,
    faults: Sequence[str],
    json_file: Path | None,
    html_file: Path | None,
) -> NoReturn:
    """Run the check, print and write its report, and exit with the code of its verdict."""
    output = cast(TextIO, PipeSafeOutput(sys.stdout))
    console = Console(file=output, width=None if output.isatty() else _PIPE_WIDTH)
    run = Run(plan)
    try:
        report, is_interrupted = asyncio.run(_run(run, console, cluster, faults))
        print_report(console, report)
        for status in _write(report, json_file, html_file):
            console.print(status, markup=False, highlight=False, soft_wrap=True)
    except (BucketInUse, NodeNotReady) as error:
        why = str(error)
        code = 2
    except KeyboardInterrupt:
        why = "; ".join(["ended before the verdict", *run.notes])
        code = _EXIT_INTERRUPTED
    except Exception as error:  # noqa: BLE001 - or Python exits with 1, which accuses the store
        trouble = f"no verdict, because `sos prove` itself failed: {type(error).__name__}: {error}"
        why = "; ".join([" ".join(trouble.split()), *run.notes])
        code = 2
    else:
        code = _EXIT[report.verdict]
        raise SystemExit(_EXIT_INTERRUPTED if is_interrupted and code != 1 else code)
    _write(run.without_verdict(why), json_file, html_file)
    _end(why, code)


def _end(why: str, code: int) -> NoReturn:
    """Print one error line and exit with ``code``, which must not be that of a violation."""
    output = PipeSafeOutput(sys.stderr)
    output.write(f"sos: {why}\n")
    output.flush()
    raise SystemExit(code)


def _is_from_environment(option: str) -> bool:
    return click.get_current_context().get_parameter_source(option) is ParameterSource.ENVIRONMENT


def _truncate(files: Iterable[Path]) -> None:
    """Truncate the report files, so that an old report cannot pass for this run's.

    Raises: UsageError.
    """
    for path in files:
        try:
            path.open("w").close()
        except OSError as error:
            raise click.UsageError(f"{path} cannot be written: {error.strerror}") from error


def _parse(endpoints: tuple[str, ...], tls: ssl.SSLContext) -> tuple[Endpoint, ...]:
    try:
        return tuple(parse_endpoint(text, tls) for text in endpoints)
    except ValueError as error:
        raise click.UsageError(str(error)) from error


def client_tls_context(ca: str | None, insecure: bool) -> ssl.SSLContext:
    try:
        context = verifying_context(ca)
    except (ssl.SSLError, OSError) as error:
        raise click.UsageError(f"--ca {ca}: no certificates there ({error})") from error
    if insecure:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    return context


async def _run(
    run: Run, console: Console, cluster: LocalCluster | None, faults: Sequence[str]
) -> tuple[Report, bool]:
    """Run the check. Returns the report, and whether the run was interrupted.

    The first Ctrl-C ends the workload, the second skips to the cleanup, and the third aborts that.
    """
    task = asyncio.create_task(run.run() if cluster is None else check_local(run, cluster, faults))
    interrupts = 0
    ignored = {number for number in STOP_SIGNALS if signal.getsignal(number) is signal.SIG_IGN}

    def interrupt(number: int) -> None:
        nonlocal interrupts
        if number in ignored:  # As in a background job of a script.
            return
        interrupts += 1
        if interrupts == 1:
            console.print(
                "ending: checking the history so far, then cleaning up (Ctrl-C again skips "
                "the check)"
            )
            run.stop()
        elif interrupts == 2:
            console.print("removing what was written (Ctrl-C again leaves it in place)")
            if not run.is_removing:
                task.cancel()
        else:
            run.leave()

    on_stop_signal(interrupt, hangup=True)
    progress = asyncio.create_task(show_progress(run, console))
    try:
        return await task, interrupts > 0
    except asyncio.CancelledError:
        raise KeyboardInterrupt from None
    finally:
        progress.cancel()
        with suppress(asyncio.CancelledError):
            await progress


def _write(report: Report, json_file: Path | None, html_file: Path | None) -> list[str]:
    """Write the report files, and return one status line for each."""
    statuses = []
    for path, write in ((json_file, to_document), (html_file, render)):
        if path is None:
            continue
        try:
            path.write_text(write(report), encoding="utf-8")
            statuses.append(f"written: {path}")
        except OSError as error:  # A failed write does not change the verdict.
            statuses.append(f"{path} cannot be written: {error.strerror}")
    return statuses
