"""Draws results of the ``stores`` scenario as SVG, with a panel for each operation and cluster.

Rates span four orders of magnitude, so a bar shows a store's share of the best rate at its load.
The image has its own background, because a page's theme can differ from the browser's color scheme.
"""

from collections.abc import Iterator, Mapping, Sequence
from html import escape
from typing import Any, Final

from benchmarks.tables import number
from sos.tools.checkers.bench.plan import size_text

Document = Mapping[str, Any]

_GROUP_WIDTH: Final = 92
_BARS_WIDTH: Final = 60
_BAR_HEIGHT_MAX: Final = 70
_PANEL_HEIGHT: Final = 162
_HEADER_HEIGHT: Final = 68
_LEGEND_STEP: Final = 140
_MARGIN: Final = 18
_COLORS: Final = ("#0969da", "#d55e00", "#e6b422", "#8c959f", "#009e73", "#cc79a7")
_STYLE: Final = """
text { font: 12px system-ui, sans-serif; fill: #1f2328 }
.title { font-size: 14px; font-weight: 600 }
.note { font-size: 11px; fill: #59636e }
.page { fill: #ffffff; stroke: #d1d9e0 }
@media (prefers-color-scheme: dark) {
  text { fill: #e6edf3 } .note { fill: #9198a1 }
  .page { fill: #0d1117; stroke: #3d444d }
}
"""


def draw(comparisons: Sequence[Document]) -> str:
    """Return the SVG document."""
    names = list(dict.fromkeys(name for one in comparisons for name in one["stores"]))
    colors = {name: _COLORS[at % len(_COLORS)] for at, name in enumerate(names)}
    panels = [panel for one in comparisons for panel in _panels(one)]
    groups = max(len(loads) for _, loads in panels)
    width = 2 * _MARGIN + max(groups * _GROUP_WIDTH, max(len(names), 4) * _LEGEND_STEP)
    height = _HEADER_HEIGHT + len(panels) * _PANEL_HEIGHT
    lines = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" '
        f'viewBox="0 0 {width} {height}" role="img">',
        f"<title>Throughput of {escape(', '.join(names))} by object size</title>",
        f"<style>{_STYLE}</style>",
        f'<rect class="page" x="0.5" y="0.5" width="{width - 1}" height="{height - 1}" rx="6"/>',
        *_legend(colors),
    ]
    for row, (title, loads) in enumerate(panels):
        top = _HEADER_HEIGHT + row * _PANEL_HEIGHT
        lines.append(f'<text class="title" x="{_MARGIN}" y="{top + 12}">{title}</text>')
        for column, load in enumerate(loads):
            left = _MARGIN + column * _GROUP_WIDTH
            lines.append(f'<g transform="translate({left} {top + 38})" text-anchor="middle">')
            lines += [*_group(load, colors), "</g>"]
    return "\n".join([*lines, "</svg>", ""])


def _panels(comparison: Document) -> Iterator[tuple[str, list[Document]]]:
    """Yield the writes and the reads of one cluster size. The mixed load counts as reads."""
    nodes = "One node" if comparison.get("nodes") == 1 else "Three nodes"
    for title, is_put in (("writes", True), ("reads", False)):
        if loads := [one for one in comparison["loads"] if (one["operation"] == "put") == is_put]:
            yield f"{nodes}: {title}", loads


def _legend(colors: Mapping[str, str]) -> Iterator[str]:
    for position, (name, color) in enumerate(colors.items()):
        x = _MARGIN + position * _LEGEND_STEP
        yield f'<rect x="{x}" y="{_MARGIN}" width="12" height="12" fill="{color}"/>'
        yield f'<text x="{x + 18}" y="{_MARGIN + 11}">{escape(name)}</text>'
    note = "Higher is better. Each group starts at zero, and is labelled with its best rate."
    yield f'<text class="note" x="{_MARGIN}" y="{_MARGIN + 32}">{note}</text>'


def _group(load: Document, colors: Mapping[str, str]) -> Iterator[str]:
    rates = {name: result["rate"] for name, result in load["results"].items()}
    best, step, middle = max(rates.values(), default=0), _BARS_WIDTH / len(colors), _BARS_WIDTH // 2
    for position, (name, color) in enumerate(colors.items()):
        height = rates.get(name, 0) / (best or 1) * _BAR_HEIGHT_MAX
        yield (
            f'<rect x="{position * step:.1f}" y="{_BAR_HEIGHT_MAX - height:.1f}" '
            f'width="{step - 1:.1f}" height="{height:.1f}" fill="{color}"/>'
        )
    unit = " MiB/s" if load["unit"] == "MiB/s" else "/s"
    detail = f"{load['operation'].upper()}, {load['connections']} conn."
    yield f'<text class="note" x="{middle}" y="-5">{number(best)}{unit}</text>'
    yield f'<text x="{middle}" y="{_BAR_HEIGHT_MAX + 15}">{size_text(load["size_bytes"])}</text>'
    yield f'<text class="note" x="{middle}" y="{_BAR_HEIGHT_MAX + 29}">{detail}</text>'
