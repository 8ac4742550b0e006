"""`sos prove`: checks the consistency of any S3 store, with a verdict for each property."""

from __future__ import annotations

import asyncio
import math
import os
import signal
import ssl
import sys
from collections.abc import Iterable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, NoReturn, TextIO, cast

import click
from click.core import ParameterSource
from rich.console import Console, Group, RenderableType
from rich.live import Live
from rich.table import Table
from rich.text import Text

from sos.cli.options import TRIMMED, UserPath
from sos.cli.platforms import require_linux
from sos.host.user_files import clean_pem, read_file
from sos.tools.prove.client import Credentials
from sos.tools.prove.explanation import tell
from sos.tools.prove.html_report import render
from sos.tools.prove.json_report import to_document
from sos.tools.prove.local import LocalCluster, NodeTrouble
from sos.tools.prove.nemesis import FAULTS, check_local
from sos.tools.prove.properties import EXTRAS, WORDS, Property
from sos.tools.prove.run import BucketInUse, Plan, Report, Run
from sos.tools.prove.s3 import Endpoint, parse_endpoint
from sos.tools.prove.text_report import (
    basis,
    broken_meanwhile,
    headline,
    is_breach,
    limits,
    not_served,
    title_of,
    verdict_on,
)
from sos.tools.prove.timeline import format_time
from sos.tools.prove.verdict import Finding, Verdict

_EXIT: Final = {Verdict.HELD: 0, Verdict.VIOLATED: 1, Verdict.INCONCLUSIVE: 2}
_EXIT_INTERRUPTED: Final = 130
_COLOURS: Final = {
    Verdict.HELD: "green",
    Verdict.VIOLATED: "bold red",
    Verdict.UNSUPPORTED: "dim",
    Verdict.INCONCLUSIVE: "yellow",
}
_PIPE_WIDTH: Final = 140  # The line width if the output is not a terminal.
_LIVE_S: Final = 0.25
_LINE_S: Final = 5.0


@click.command()
@click.argument("endpoints", metavar="[ENDPOINT...]", nargs=-1, type=TRIMMED)
@click.option(
    "--access-key",
    type=TRIMMED,
    metavar="KEY",
    envvar="AWS_ACCESS_KEY_ID",
    help="or AWS_ACCESS_KEY_ID",
)
@click.option(
    "--secret-key", metavar="KEY", envvar="AWS_SECRET_ACCESS_KEY", help="or AWS_SECRET_ACCESS_KEY"
)
@click.option(
    "--session-token", type=TRIMMED, metavar="TOKEN", envvar="AWS_SESSION_TOKEN",
    default="", help="of temporary keys; AWS_SESSION_TOKEN counts only with AWS_ACCESS_KEY_ID",
)  # fmt: skip
@click.option(
    "--region", type=TRIMMED, metavar="NAME", envvar=["AWS_REGION", "AWS_DEFAULT_REGION"],
    default="us-east-1", help="region of the signatures (default us-east-1, or AWS_REGION)",
)  # fmt: skip
@click.option(
    "--bucket",
    type=TRIMMED,
    metavar="NAME",
    default="",
    help="an existing empty one (default: makes its own)",
)
@click.option(
    "--minutes",
    metavar="N",
    type=click.FloatRange(min=0.05),
    default=5.0,
    help="how long to ask (default 5)",
)
@click.option(
    "--clients",
    metavar="N",
    type=click.IntRange(2, 64),
    default=9,
    help="how many at a time (default 9; at least one for each endpoint)",
)
@click.option(
    "--rate", metavar="N", type=click.FloatRange(min=1), default=200.0,
    help="at most so many requests a second, all clients together (default 200)",
)  # fmt: skip
@click.option(
    "--local",
    is_flag=True,
    help="three nodes of SOS on this machine, which are killed, paused, cut off, wiped and filled",
)
@click.option(
    "--fault",
    "faults",
    type=click.Choice(FAULTS, case_sensitive=False),
    multiple=True,
    help="with --local: only these (default: all)",
)
@click.option("--first", is_flag=True, help="end at the first violation")
@click.option(
    "--json",
    "json_file",
    metavar="FILE",
    type=UserPath(path_type=Path),
    help="the report for scripts",
)
@click.option(
    "--html",
    "html_file",
    metavar="FILE",
    type=UserPath(path_type=Path),
    help="the report with pictures",
)
@click.option(
    "--ca", metavar="FILE", type=UserPath(exists=True), help="certificates to trust over https"
)
@click.option("--insecure", is_flag=True, help="trust any certificate")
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
    first: bool,
    json_file: Path | None,
    html_file: Path | None,
    ca: str | None,
    insecure: bool,
) -> None:
    """Check the consistency guarantees of any S3 endpoint.

    Concurrent clients write, read, list, copy and compare-and-swap a few keys through all endpoints
    of one store. A checker then searches for an order of events that explains every response. The
    run uses its own bucket and removes it at the end.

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
        require_linux("sos prove --local")
        _empty(files)
        cluster = LocalCluster()
        parsed, credentials = cluster.endpoints(), cluster.credentials
    else:
        secret_key = (secret_key or "").strip("\r\n\t")  # The key may come from a CRLF file.
        if not access_key or not secret_key:
            raise click.UsageError(
                "--access-key and --secret-key are needed (or AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY)"
            )
        if _is_from_environment("session_token") and not _is_from_environment("access_key"):
            session_token = ""  # The token belongs to the keys in the environment.
        credentials = Credentials(
            access_key=access_key, secret_key=secret_key, region=region, session_token=session_token
        )
        parsed = _parse(endpoints, _trust(ca, insecure))
        _empty(files)
    extras = frozenset() if local else EXTRAS  # SOS guarantees the optional properties.
    plan = Plan(
        endpoints=parsed, credentials=credentials, bucket=bucket, seconds=minutes * 60,
        clients=max(clients, len(parsed)), is_absent_ok=not local,
        requests_s=rate, is_enough=lambda judge: first and bool(judge.broken() - extras), extras=extras,
    )  # fmt: skip
    output = cast(TextIO, _Output(sys.stdout))
    console = Console(file=output, width=None if output.isatty() else _PIPE_WIDTH)
    run = Run(plan)
    try:
        report, is_interrupted = asyncio.run(_run(run, console, cluster, faults or FAULTS))
        _print(console, report)
        for told in _write(report, json_file, html_file):
            console.print(told, markup=False, highlight=False, soft_wrap=True)
    except (BucketInUse, NodeTrouble) as error:
        why, code = str(error), 2
    except KeyboardInterrupt:
        why, code = "; ".join(["ended before the verdict", *run.notes]), _EXIT_INTERRUPTED
    except Exception as error:  # noqa: BLE001 - or Python exits with 1, which accuses the store
        trouble = f"no verdict, for `sos prove` itself failed: {type(error).__name__}: {error}"
        why, code = "; ".join([" ".join(trouble.split()), *run.notes]), 2
    else:
        code = _EXIT[report.verdict]
        raise SystemExit(_EXIT_INTERRUPTED if is_interrupted and code != 1 else code)
    _write(run.without_verdict(why), json_file, html_file)
    _end(why, code)


class _Output:
    """Wraps stdout or stderr so that a closed pipe does not affect the reports or exit code."""

    def __init__(self, stream: TextIO) -> None:
        self._stream = stream
        self.encoding = stream.encoding

    def isatty(self) -> bool:
        return self._stream.isatty()

    def write(self, text: str) -> int:
        try:
            return self._stream.write(text)
        except OSError:
            self._let_go()
            return len(text)

    def flush(self) -> None:
        try:
            self._stream.flush()
        except OSError:
            self._let_go()

    def _let_go(self) -> None:
        """Redirect the stream to /dev/null after its pipe or terminal has closed."""
        nowhere = os.open(os.devnull, os.O_WRONLY)
        os.dup2(nowhere, self._stream.fileno())
        os.close(nowhere)


def _end(why: str, code: int) -> NoReturn:
    """Print one error line and exit with ``code``, which must not be that of a violation."""
    output = _Output(sys.stderr)
    output.write(f"sos: {why}\n")
    output.flush()
    raise SystemExit(code)


def _is_from_environment(option: str) -> bool:
    return click.get_current_context().get_parameter_source(option) is ParameterSource.ENVIRONMENT


def _empty(files: Iterable[Path]) -> None:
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


def _trust(ca: str | None, insecure: bool) -> ssl.SSLContext:
    try:
        context = ssl.create_default_context() if ca is None else _trusting(ca)
    except (ssl.SSLError, OSError) as error:
        raise click.UsageError(f"--ca {ca}: no certificates there ({error})") from error
    if insecure:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    return context


def _trusting(ca: str) -> ssl.SSLContext:
    """A context that trusts only the certificates in a file. Raises: SSLError, OSError."""
    with suppress(ValueError, ssl.SSLError):
        # An empty ``cadata`` would select the system's certificates.
        if text := clean_pem(read_file(ca)).decode("ascii", "ignore"):
            return ssl.create_default_context(cadata=text)
    # ``cafile`` accepts more kinds of PEM, and otherwise reports the error.
    return ssl.create_default_context(cafile=ca)


async def _run(
    run: Run, console: Console, cluster: LocalCluster | None, faults: Sequence[str]
) -> tuple[Report, bool]:
    """Run the check. Returns the report, and whether the run was interrupted.

    The first Ctrl-C ends the workload, the second skips to the cleanup, and the third aborts that.
    """
    task = asyncio.create_task(run.run() if cluster is None else check_local(run, cluster, faults))
    interrupts = 0

    def interrupt() -> None:
        nonlocal interrupts
        interrupts += 1
        if interrupts == 1:
            console.print(
                "ending: what was seen is judged, then removed (Ctrl-C again: only removed)"
            )
            run.stop()
        elif interrupts == 2:
            console.print("removing what was written (Ctrl-C again: it stays there)")
            if not run.is_removing:
                task.cancel()
        else:
            run.leave()

    loop = asyncio.get_running_loop()
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(number) is not signal.SIG_IGN:  # Respect nohup.
            loop.add_signal_handler(number, interrupt)
    progress = asyncio.create_task(_show_progress(run, console))
    try:
        return await task, interrupts > 0
    except asyncio.CancelledError:
        raise KeyboardInterrupt from None
    finally:
        progress.cancel()
        with suppress(asyncio.CancelledError):
            await progress


async def _show_progress(run: Run, console: Console) -> None:
    """Show a live table on a terminal. Elsewhere, print a line periodically and per violation."""
    if console.is_terminal:
        with Live(console=console, auto_refresh=False, transient=True) as live:
            while True:
                live.update(_live(run), refresh=True)
                await asyncio.sleep(_LIVE_S)
    known: set[Property] = set()
    shown_at = -_LINE_S
    while True:
        broken = run.judge.broken()
        if run.elapsed_s - shown_at >= _LINE_S or broken - known:
            shown_at, known = run.elapsed_s, broken
            console.print(_line(run), soft_wrap=True, markup=False, highlight=False)
        await asyncio.sleep(_LIVE_S)


def _line(run: Run) -> str:
    found = run.judge.broken() - run.plan.extras
    broken = ", ".join(WORDS[one].title for one in Property if one in found)
    lies = f"; VIOLATED so far: {broken}" if broken else ""
    return f"  {run.elapsed_s:.0f} s: {run.phase}, {run.tally.requests} requests{lies}"


def _live(run: Run) -> RenderableType:
    table = Table(box=None, pad_edge=False, show_header=False)
    broken = run.judge.broken()
    for one in Property:
        count = run.judge.answers[one]
        state = Text("no lie yet" if count else "", "green")
        if one in broken:
            is_extra = one in run.plan.extras
            state = Text("not kept, not promised") if is_extra else Text("violated", "bold red")
        table.add_row(
            WORDS[one].title, state, Text(f"{count:,} answers judged" if count else "...", "dim")
        )
    return Group(Text(_line(run).strip(), "bold"), table)


def _print(console: Console, report: Report) -> None:
    """Print the verdict, followed by the evidence."""
    colour = _COLOURS[report.verdict]
    console.print(Text(f"\n{headline(report)}", colour), soft_wrap=True)
    console.print(Text(basis(report), "dim"), soft_wrap=True)
    if report.faults:
        console.print(Text(broken_meanwhile(report), "dim"), soft_wrap=True)
    for text in not_served(report):
        console.print(Text(text, "dim" if report.faults else "yellow"), soft_wrap=True)
    reasons = {ruling.reason for ruling in report.rulings}
    if len(reasons) == 1 and any(reasons):
        console.print(Text(f"Nothing could be judged: {reasons.pop()}"), soft_wrap=True)
    console.print(_table(report))
    for ruling in report.rulings:
        if ruling.finding is not None:
            style = "bold red" if is_breach(report, ruling) else "bold"
            _print_story(console, Text(title_of(report, ruling.property), style), ruling.finding)
    console.print()
    for text in limits(report):
        console.print(Text(text, "dim"), soft_wrap=True)


def _write(report: Report, json_file: Path | None, html_file: Path | None) -> list[str]:
    """Write the report files, and return one status line for each."""
    told = []
    for path, write in ((json_file, to_document), (html_file, render)):
        if path is None:
            continue
        try:
            path.write_text(write(report), encoding="utf-8")
            told.append(f"written: {path}")
        except OSError as error:  # A failed write does not change the verdict.
            told.append(f"{path} cannot be written: {error.strerror}")
    return told


def _table(report: Report) -> Table:
    table = Table(box=None, pad_edge=False, show_header=False, padding=(0, 2, 0, 0))
    is_one_reason = len({ruling.reason for ruling in report.rulings}) == 1
    for ruling in report.rulings:
        answers = f"{ruling.answers:,} answers" if ruling.answers else ""
        if ruling.verdict is Verdict.VIOLATED:
            answers = f"{ruling.times} histories"
        is_extra = ruling.verdict is Verdict.VIOLATED and not is_breach(report, ruling)
        colour = "" if is_extra else _COLOURS[ruling.verdict]
        table.add_row(
            title_of(report, ruling.property),
            Text(verdict_on(report, ruling), colour),
            Text(answers, justify="right"),
            Text((not is_one_reason and ruling.reason) or WORDS[ruling.property].claim, "dim"),
        )
    return table


def _print_story(console: Console, name: Text, finding: Finding) -> None:
    story = tell(finding)
    console.print()
    console.print(
        Text.assemble(name, f": {story.summary}"),
        soft_wrap=True,
    )
    table = Table(box=None, pad_edge=False, show_header=False, padding=(0, 2, 0, 0))
    # The time, client and endpoint columns never wrap.
    for is_whole in (True, True, True, False, False, False):
        table.add_column(no_wrap=is_whole, overflow="fold")
    for line in story.lines:
        stop = "..." if line.stop is None else format_time(line.stop)
        style = "red" if line.is_culprit else ""
        table.add_row(
            f"  {format_time(line.start)} - {stop}", line.who, line.through, line.what, f"-> {line.answer}",
            "<- no order explains this" if line.is_culprit else "", style=style,
        )  # fmt: skip
    console.print(table)
