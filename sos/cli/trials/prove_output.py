"""The terminal output of `sos prove`: progress during the run, and the report after it."""

import asyncio
import os
from typing import Final, TextIO

from rich.console import Console, Group, RenderableType
from rich.live import Live
from rich.table import Table
from rich.text import Text

from sos.tools.checkers.prove.explanation import explain_finding
from sos.tools.checkers.prove.extensions.evidence import EXTENSION_TEXTS
from sos.tools.checkers.prove.properties import PROPERTY_TEXTS, Property
from sos.tools.checkers.prove.run import Report, Run
from sos.tools.checkers.prove.text_report import (
    basis,
    extension_cells,
    faults_line,
    headline,
    is_breach,
    limits,
    not_served,
    title_of,
    verdict_on,
)
from sos.tools.checkers.prove.timeline import format_time
from sos.tools.checkers.prove.verdict import Finding, Verdict

_COLOURS: Final = {
    Verdict.HELD: "green",
    Verdict.VIOLATED: "bold red",
    Verdict.UNSUPPORTED: "dim",
    Verdict.INCONCLUSIVE: "yellow",
}
_LIVE_S: Final = 0.25
_LINE_S: Final = 5.0


class PipeSafeOutput:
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
            self._redirect_to_null()
            return len(text)

    def flush(self) -> None:
        try:
            self._stream.flush()
        except OSError:
            self._redirect_to_null()

    def _redirect_to_null(self) -> None:
        """Redirect the stream to /dev/null after its pipe or terminal has closed."""
        nowhere = os.open(os.devnull, os.O_WRONLY)
        os.dup2(nowhere, self._stream.fileno())
        os.close(nowhere)


async def show_progress(run: Run, console: Console) -> None:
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
            shown_at = run.elapsed_s
            known = broken
            console.print(_line(run), soft_wrap=True, markup=False, highlight=False)
        await asyncio.sleep(_LIVE_S)


def _line(run: Run) -> str:
    found = run.judge.broken() - run.plan.extras
    titles = [PROPERTY_TEXTS[guarantee].title for guarantee in Property if guarantee in found]
    titles += [EXTENSION_TEXTS[extension].title for extension in run.evidence.violations]
    violations = f"; VIOLATED so far: {', '.join(titles)}" if titles else ""
    return f"  {run.elapsed_s:.0f} s: {run.phase}, {run.tally.requests} requests{violations}"


def _live(run: Run) -> RenderableType:
    table = Table(box=None, pad_edge=False, show_header=False)
    broken = run.judge.broken()
    for guarantee in Property:
        count = run.judge.answers[guarantee]
        state = Text("no violation yet" if count else "", "green")
        if guarantee in broken:
            is_extra = guarantee in run.plan.extras
            state = Text("not kept, not promised") if is_extra else Text("violated", "bold red")
        table.add_row(
            PROPERTY_TEXTS[guarantee].title,
            state,
            Text(f"{count:,} answers judged" if count else "...", "dim"),
        )
    return Group(Text(_line(run).strip(), "bold"), table)


def print_report(console: Console, report: Report) -> None:
    """Print the verdict, followed by the evidence."""
    colour = _COLOURS[report.verdict]
    console.print(Text(f"\n{headline(report)}", colour), soft_wrap=True)
    console.print(Text(basis(report), "dim"), soft_wrap=True)
    if report.faults:
        console.print(Text(faults_line(report), "dim"), soft_wrap=True)
    for text in not_served(report):
        console.print(Text(text, "dim" if report.faults else "yellow"), soft_wrap=True)
    reasons = {ruling.reason for ruling in report.rulings}
    if len(reasons) == 1 and any(reasons):
        console.print(Text(f"Nothing could be judged: {reasons.pop()}"), soft_wrap=True)
    console.print(_table(report))
    for ruling in report.rulings:
        if ruling.finding is not None:
            style = "bold red" if is_breach(report, ruling) else "bold"
            _print_violation(
                console, Text(title_of(report, ruling.property), style), ruling.finding
            )
    console.print()
    for text in limits(report):
        console.print(Text(text, "dim"), soft_wrap=True)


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
            Text(
                (not is_one_reason and ruling.reason) or PROPERTY_TEXTS[ruling.property].claim,
                "dim",
            ),
        )
    for result in report.extensions:
        title, count, explanation = extension_cells(result)
        table.add_row(
            title,
            Text(result.verdict.value, _COLOURS[result.verdict]),
            Text(count, justify="right"),
            Text(explanation, "red" if result.verdict is Verdict.VIOLATED else "dim"),
        )
    return table


def _print_violation(console: Console, name: Text, finding: Finding) -> None:
    story = explain_finding(finding)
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
            f"  {format_time(line.start)} - {stop}",
            line.who,
            line.through,
            line.what,
            f"-> {line.answer}",
            "<- no order explains this" if line.is_culprit else "",
            style=style,
        )
    console.print(table)
