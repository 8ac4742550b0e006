"""Draws a history as an SVG timeline with one lane per client. It shows order, not duration."""

from html import escape

from sos.tools.checkers.prove.explanation import Explanation, Line

_LEFT = 150  # pixels
_STEP_MIN = 58  # wide enough for a time label
_LETTER = 7.4  # slightly more than the width of a character in a bar
_LANE = 62
_TOP = 34


def draw(story: Explanation) -> str:
    """Return an ``<svg>`` element that uses the CSS classes ``write``, ``read`` and ``wrong``."""
    lanes = list(dict.fromkeys((line.who, line.through) for line in story.lines))
    place = _places(story)
    width = max([*place.values(), *(place[line.start] + _width(line) for line in story.lines)]) + 30
    height = _TOP + len(lanes) * _LANE + 8
    parts = [
        f'<svg viewBox="0 0 {width} {height}" width="{width}" height="{height}" role="img" '
        f'aria-label="{escape(story.summary)}">'
    ]
    for moment, x in place.items():
        parts.append(f'<line class="tick" x1="{x}" x2="{x}" y1="{_TOP - 8}" y2="{height}"/>')
        parts.append(f'<text class="time" x="{x}" y="{_TOP - 16}">{format_time(moment)}</text>')
    for at, (who, through) in enumerate(lanes):
        y = _TOP + at * _LANE
        parts.append(f'<text class="who" x="0" y="{y + 26}">{escape(who)}</text>')
        parts.append(f'<text class="through" x="0" y="{y + 42}">{escape(_short(through))}</text>')
    for line in story.lines:
        y = _TOP + lanes.index((line.who, line.through)) * _LANE
        parts += _bar(line, place, y, width)
    return "".join([*parts, "</svg>"])


def _places(story: Explanation) -> dict[float, int]:
    """Assign increasing x coordinates to the times, so that every bar fits its text."""
    moments = sorted({t for line in story.lines for t in (line.start, line.stop) if t is not None})
    place: dict[float, int] = {}
    at = _LEFT - _STEP_MIN
    for moment in moments:
        ending = [place[line.start] + _width(line) for line in story.lines if line.stop == moment]
        at = place[moment] = max([at + _STEP_MIN, *ending])
    return place


def _width(line: Line) -> int:
    return int(max(len(line.what), len(line.answer) + 2) * _LETTER) + 18


def _bar(line: Line, place: dict[float, int], y: int, width: int) -> list[str]:
    x = place[line.start]
    end = width - 4 if line.stop is None else place[line.stop]
    kind = "wrong" if line.is_culprit else "read" if line.is_read else "write"
    open_end = " open" if line.stop is None else ""
    return [
        f'<rect class="bar {kind}{open_end}" x="{x}" y="{y + 8}" width="{end - x}" '
        'height="42" rx="6"/>',
        f'<text class="what {kind}" x="{x + 8}" y="{y + 25}">{escape(line.what)}</text>',
        f'<text class="answer {kind}" x="{x + 8}" y="{y + 42}">→ {escape(line.answer)}</text>',
    ]


def format_time(seconds: float) -> str:
    """Format a duration in milliseconds, or in seconds from one second up."""
    return f"{seconds * 1000:.0f} ms" if seconds < 1 else f"{seconds:.2f} s"


def _short(endpoint: str) -> str:
    return endpoint.partition("://")[2] or endpoint
