"""Formats results as Markdown tables, which suit both a terminal and the benchmark page."""

from collections.abc import Callable, Mapping, Sequence
from statistics import median
from typing import Any

from benchmarks.figures import Figures

Document = Mapping[str, Any]


def number(value: float | None) -> str:
    """Format a figure with about three significant digits."""
    if value is None:
        return "-"
    return f"{value:,.{0 if abs(value) >= 100 else 1 if abs(value) >= 10 else 2}f}"


def of_figures(figures: Figures) -> str:
    rows = [
        [name, *(number(pick(samples)) for pick in (median, min, max)), figures.units[name]]
        for name, samples in figures.samples.items()
    ]
    return _table(["Figure", "Median", "Lowest", "Highest", "Unit"], rows)


def of_figures_by_store(figures: Figures) -> str:
    """Return a column for each store, and the ratio of the first two stores' medians."""
    stores = list(dict.fromkeys(store for row in figures.by_store.values() for store in row))

    def cell(samples: Sequence[float]) -> str:
        if not samples:
            return "-"
        low, middle, high = (number(pick(samples)) for pick in (min, median, max))
        return middle if low == high else f"{middle} ({low} to {high})"

    def ratio(row: Mapping[str, Sequence[float]], other: str) -> str:
        if stores[0] not in row or other not in row or not median(row[other]):
            return "-"
        return number(median(row[stores[0]]) / median(row[other]))

    second = stores[1:2]
    rows = [
        [name, *(cell(row.get(store, ())) for store in stores), *(ratio(row, s) for s in second)]
        for name, row in figures.by_store.items()
    ]
    return _table(["Median (range)", *stores, *(f"{stores[0]} / {s}" for s in second)], rows)


def of_comparison(comparison: Document) -> str:
    """Return the tables of the ``stores`` scenario, followed by its problems."""
    stores = comparison["stores"]

    def by_load(title: str, cell: Callable[[Document], str], *, has_unit: bool = False) -> str:
        rows = [
            [
                f"{load['name']}, {load['unit']}" if has_unit else load["name"],
                *(cell(load["results"][n]) if n in load["results"] else "-" for n in stores),
            ]
            for load in comparison["loads"]
        ]
        return _table([title, *stores], rows)

    def lead(result: Document) -> str:
        return number(1 / result["ratio"] if result["ratio"] else None)

    def pair(first: str, second: str) -> Callable[[Document], str]:
        return lambda result: f"{number(result[first])} / {number(result[second])}"

    facts = [
        [title, *(show(store[key]) for store in stores.values())]
        for title, key, show in (
            ("Version", "version", str),
            ("Writes", "durability", str),
            ("Cores used when idle", "idle_cores", number),
            ("Idle memory of all nodes, MiB", "idle_memory_mib", number),
            ("The anonymous part of it, MiB", "idle_anonymous_mib", number),
        )
    ]
    rounds = f"Median of {comparison['rounds']} rounds of {comparison['duration_s']:g} s"
    return "\n".join(
        [
            by_load(rounds, lambda result: number(result["rate"]), has_unit=True),
            by_load(f"Speed of {next(iter(stores))}, times that of", lead),
            by_load("Latency, ms: p50 / p99", pair("p50_ms", "p99_ms")),
            by_load("CPU per request, ms: nodes / client", pair("store_cpu_ms", "client_cpu_ms")),
            by_load("Cores used by the idle stores", lambda r: number(r["other_stores_cores"])),
            _table(["", *stores], facts),
            *(f"{name} was left out: {why}" for name, why in comparison["left_out"].items()),
            *comparison["problems"],
        ]
    )


def _table(header: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    widths = [max(map(len, column)) for column in zip(header, *rows, strict=True)]
    lines = [header, ["-" * width for width in widths], *rows]
    return "\n" + "\n".join(
        f"| {' | '.join(map(str.ljust, line, widths, strict=True))} |" for line in lines
    )
