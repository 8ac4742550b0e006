"""Renders the report as a self-contained HTML file: verdict, evidence, then limitations."""

from html import escape

from sos.tools.checkers.prove.explanation import Explanation, explain_finding
from sos.tools.checkers.prove.extensions.evidence import ExtensionResult
from sos.tools.checkers.prove.properties import PROPERTY_TEXTS
from sos.tools.checkers.prove.run import Report
from sos.tools.checkers.prove.text_report import (
    basis,
    extension_cells,
    faults_line,
    headline,
    is_breach,
    limits,
    reason_rows,
    title_of,
    verdict_on,
)
from sos.tools.checkers.prove.timeline import draw, format_time
from sos.tools.checkers.prove.verdict import PropertyResult, Verdict

_STYLE = """
:root { color-scheme: light dark; --paper: #fbfaf7; --card: #fff; --ink: #1d2329; --soft: #66707a;
  --edge: #e2e0d9; --good: #15724a; --good-soft: #e2f3ea; --bad: #b3261e; --bad-soft: #fbe6e3;
  --doubt: #8a5a00; --doubt-soft: #fbf0d9; --none: #5b6570; --none-soft: #eceef0; --write: #dbe7f7;
  --write-ink: #1c477c; --read: #e7ecef; --read-ink: #3b4650; }
@media (prefers-color-scheme: dark) { :root { --paper: #14181c; --card: #1c2227; --ink: #e6e9ec;
  --soft: #9aa5af; --edge: #2e363d; --good: #7fd6ab; --good-soft: #17372a; --bad: #ff9d94;
  --bad-soft: #4a1c19; --doubt: #f0c56d; --doubt-soft: #3f3010; --none: #aab4bd;
  --none-soft: #2a3137; --write: #1f3a5c; --write-ink: #bcd6f7; --read: #2c353c;
  --read-ink: #c9d2d9; } }
* { box-sizing: border-box; }
body { margin: 0; background: var(--paper); color: var(--ink);
  font: 16px/1.55 system-ui, sans-serif; }
main { max-width: 1080px; margin: 0 auto; padding: 40px 24px 72px; }
header { border-left: 8px solid var(--tone); padding: 4px 0 4px 22px; margin-bottom: 32px; }
header p { margin: 6px 0 0; color: var(--soft); }
h1 { font-size: 34px; line-height: 1.2; margin: 0; letter-spacing: -.01em; }
h2 { font-size: 21px; margin: 44px 0 12px; }
h3 { font-size: 18px; margin: 0; }
.held { --tone: var(--good); --tone-soft: var(--good-soft); }
.violated { --tone: var(--bad); --tone-soft: var(--bad-soft); }
.inconclusive { --tone: var(--doubt); --tone-soft: var(--doubt-soft); }
.unsupported { --tone: var(--none); --tone-soft: var(--none-soft); }
.chip { display: inline-block; padding: 1px 11px; border-radius: 99px; background: var(--tone-soft);
  color: var(--tone); font-weight: 600; font-size: 14px; white-space: nowrap; }
table { border-collapse: collapse; width: 100%; background: var(--card);
  border: 1px solid var(--edge); border-radius: 10px; }
td, th { padding: 9px 14px; text-align: left; border-top: 1px solid var(--edge);
  vertical-align: top; }
tr:first-child td, tr:first-child th { border-top: 0; }
th { font-weight: 600; white-space: nowrap; }
.soft { color: var(--soft); }
.number { text-align: right; font-variant-numeric: tabular-nums; white-space: nowrap; }
article { background: var(--card); border: 1px solid var(--edge); border-top: 4px solid var(--tone);
  border-radius: 10px; padding: 20px 22px; margin: 18px 0; }
article p { margin: 8px 0 14px; font-size: 17px; }
.picture { overflow-x: auto; padding-bottom: 6px; }
svg text { font: 12px ui-monospace, monospace; fill: var(--ink); }
svg .time { fill: var(--soft); text-anchor: middle; }
svg .who { font: 600 13px system-ui, sans-serif; }
svg .through { fill: var(--soft); font-size: 11px; }
svg .tick { stroke: var(--edge); stroke-dasharray: 2 4; }
svg .bar.write { fill: var(--write); }
svg .bar.read { fill: var(--read); }
svg .bar.wrong { fill: var(--bad-soft); stroke: var(--bad); stroke-width: 2; }
svg .bar.open { stroke: var(--soft); stroke-dasharray: 5 4; }
svg text.write { fill: var(--write-ink); }
svg text.read { fill: var(--read-ink); }
svg text.wrong { fill: var(--bad); font-weight: 700; }
details { margin-top: 12px; }
summary { cursor: pointer; color: var(--soft); }
details table { margin-top: 10px; font: 13px/1.5 ui-monospace, monospace; }
.wrong-row td { color: var(--bad); font-weight: 700; }
@media (max-width: 680px) { td, th { display: block; border: 0; padding: 3px 14px; } .number {
  text-align: left; } tr { display: block; border-top: 1px solid var(--edge); padding: 8px 0; } }
ul { padding-left: 20px; }
li { margin: 5px 0; }
"""


def render(report: Report) -> str:
    """Return the complete HTML document."""
    broken = [ruling for ruling in report.rulings if ruling.finding is not None]
    evidence = "".join(_evidence(report, ruling) for ruling in broken)
    if evidence:
        evidence = f"<h2>Evidence</h2>{evidence}"
    notes = "".join(f"<li>{escape(text)}</li>" for text in limits(report))
    rows = "".join(
        f'<tr><td>{escape(what)}</td><td class="number">{count:,}</td></tr>'
        for what, count in reason_rows(report)
    )
    troubles = f"<h2>Other responses</h2><table>{rows}</table>" if rows else ""
    title = headline(report)
    return (
        '<!doctype html><html lang="en"><head><meta charset="utf-8">'
        '<meta name="viewport" content="width=device-width, initial-scale=1">'
        f"<title>sos prove: {escape(title)}</title><style>{_STYLE}</style></head><body><main>"
        f'<header class="{report.verdict.value}"><h1>{escape(title)}</h1>'
        f"<p>{escape(basis(report))}</p>"
        f"<p>{escape(faults_line(report))}</p></header>"
        f"{evidence}<h2>All properties</h2>"
        f"<table>{''.join(_row(report, ruling) for ruling in report.rulings)}"
        f"{''.join(_extension_row(result) for result in report.extensions)}</table>"
        f"<h2>Interpretation and limits</h2><ul>{notes}</ul>{troubles}</main></body></html>\n"
    )


def _tone(report: Report, ruling: PropertyResult) -> str:
    is_extra = ruling.verdict is Verdict.VIOLATED and not is_breach(report, ruling)
    return Verdict.UNSUPPORTED.value if is_extra else ruling.verdict.value


def _row(report: Report, ruling: PropertyResult) -> str:
    words = PROPERTY_TEXTS[ruling.property]
    if ruling.verdict is Verdict.VIOLATED:
        count = f"{ruling.times:,} histories"
    else:
        count = f"{ruling.answers:,} answers" if ruling.answers else ""
    reason = f"<br>{escape(ruling.reason)}" if ruling.reason else ""
    return (
        f'<tr class="{_tone(report, ruling)}"><th>{escape(title_of(report, ruling.property))}</th>'
        f'<td><span class="chip">{verdict_on(report, ruling)}</span></td>'
        f'<td class="soft">{escape(words.claim)}{reason}</td>'
        f'<td class="number soft">{count}</td></tr>'
    )


def _extension_row(result: ExtensionResult) -> str:
    title, count, explanation = extension_cells(result)
    return (
        f'<tr class="{result.verdict.value}"><th>{escape(title)}</th>'
        f'<td><span class="chip">{result.verdict.value}</span></td>'
        f'<td class="soft">{escape(explanation)}</td><td class="number soft">{count}</td></tr>'
    )


def _evidence(report: Report, ruling: PropertyResult) -> str:
    assert ruling.finding is not None
    story = explain_finding(ruling.finding)
    return (
        f'<article class="{_tone(report, ruling)}"><h3>{escape(title_of(report, ruling.property))} '
        f'<span class="chip">{verdict_on(report, ruling)}</span></h3><p>{escape(story.summary)}</p>'
        f'<div class="picture">{draw(story)}</div>'
        f"<details><summary>As a table</summary><table>{_steps(story)}</table></details>"
        "</article>"
    )


def _steps(story: Explanation) -> str:
    rows = []
    for line in story.lines:
        stop = "no response" if line.stop is None else format_time(line.stop)
        mark = ' class="wrong-row"' if line.is_culprit else ""
        rows.append(
            f"<tr{mark}><td>{format_time(line.start)} to {stop}</td><td>{escape(line.who)}</td>"
            f"<td>{escape(line.through)}</td><td>{escape(line.what)}</td>"
            f"<td>{escape(line.answer)}</td></tr>"
        )
    return "".join(rows)
