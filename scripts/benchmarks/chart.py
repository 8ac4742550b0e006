"""Draws the results of the ``stores`` scenario as SVG: one bar chart for each load, and memory.

The image has its own background, because a page's theme can differ from the browser's color scheme.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from html import escape
from typing import Any, Final

from benchmarks.tables import number

_COLUMNS: Final = 2
_PANEL_WIDTH: Final = 420
_NAME_WIDTH: Final = 120
_BAR_WIDTH_MAX: Final = 225
_ROW_HEIGHT: Final = 21
_TITLE_HEIGHT: Final = 42
_MARGIN: Final = 18
_STYLE: Final = """
text { font: 13px system-ui, sans-serif; fill: #1f2328 }
.title { font-size: 14px; font-weight: 600 }
.unit { font-size: 12px; fill: #59636e }
.page { fill: #ffffff; stroke: #d1d9e0 }
.first { fill: #0969da } .sos { fill: #80b6f2 } .peer { fill: #8c959f }
@media (prefers-color-scheme: dark) {
  text { fill: #e6edf3 } .unit { fill: #9198a1 }
  .page { fill: #0d1117; stroke: #3d444d }
  .first { fill: #4493f8 } .sos { fill: #2a5a99 } .peer { fill: #6e7681 }
}
"""


def draw(comparison: Mapping[str, Any]) -> str:
    """Return the SVG document. Each panel has its own scale, which starts at zero."""
    stores = comparison["stores"]
    panels = [
        (
            load["name"],
            f"{load['unit']}, higher is better",
            {name: result["rate"] for name, result in load["results"].items()},
        )
        for load in comparison["loads"]
    ]
    memory = {name: store["idle_memory_mib"] for name, store in stores.items()}
    panels.append(("Idle memory of three nodes", "MiB, lower is better", memory))
    panel_height = _TITLE_HEIGHT + len(stores) * _ROW_HEIGHT + _MARGIN
    width = _MARGIN + _COLUMNS * _PANEL_WIDTH
    height = _MARGIN + -(-len(panels) // _COLUMNS) * panel_height
    lines = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" '
        f'viewBox="0 0 {width} {height}" role="img">',
        f"<title>Throughput and idle memory of {escape(', '.join(stores))}</title>",
        f"<style>{_STYLE}</style>",
        f'<rect class="page" x="0.5" y="0.5" width="{width - 1}" height="{height - 1}" rx="6"/>',
    ]
    for position, (title, unit, values) in enumerate(panels):
        row, column = divmod(position, _COLUMNS)
        x, y = _MARGIN + column * _PANEL_WIDTH, _MARGIN + row * panel_height
        lines += [
            f'<g transform="translate({x} {y})">',
            f'<text class="title" y="14">{escape(title)}</text>',
            f'<text class="unit" y="31">{escape(unit)}</text>',
            *_bars({name: values.get(name) for name in stores}),
            "</g>",
        ]
    return "\n".join([*lines, "</svg>", ""])


def _bars(values: Mapping[str, float | None]) -> Iterator[str]:
    largest = max(value or 0 for value in values.values()) or 1
    for row, (name, value) in enumerate(values.items()):
        y, width = _TITLE_HEIGHT + row * _ROW_HEIGHT, (value or 0) / largest * _BAR_WIDTH_MAX
        style = "first" if row == 0 else "sos" if name.startswith("SOS") else "peer"
        yield f'<text y="{y + 12}">{escape(name)}</text>'
        yield f'<rect class="{style}" x="{_NAME_WIDTH}" y="{y}" width="{width:.1f}" height="15"/>'
        yield f'<text x="{_NAME_WIDTH + width + 6:.1f}" y="{y + 12}">{number(value)}</text>'
