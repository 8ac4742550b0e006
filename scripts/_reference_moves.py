"""Builds the tables of what each move carries, from the declarations of aspects and tables."""

from collections.abc import Iterable, Iterator

from sos.catalog.schema.all_tables import ALL_TABLES
from sos.catalog.schema.buckets.bucket_aspects import ASPECTS, CARRIED, Treatment

MOVES = ("Cluster restore", "Bucket restore", "Import", "Fork", "Promoted mirror")


def move_rows() -> list[tuple[str, ...]]:
    """Return whether each move carries an aspect, and what the bucket's deletion does to it."""
    return _merged(
        (label, *map(_answer, treatments.values()), deletion)
        for label, treatments, deletion in _aspects()
    )


def move_notes(move: str) -> list[tuple[str, ...]]:
    """Return the reasons and conditions of one move."""
    return _merged(
        (label, _answer(treatments[move]), treatments[move].reason)
        for label, treatments, _ in _aspects()
        if treatments[move].reason
    )


def _aspects() -> Iterator[tuple[str, dict[str, Treatment], str]]:
    lives = {table.life.aspect: table.life for table in ALL_TABLES if table.life.aspect}
    for name in dict.fromkeys(["objects", *ASPECTS, *lives]):
        declared = ASPECTS.get(name) or lives[name]
        title = ASPECTS[name].title if name in ASPECTS else name.replace("_", " ")
        # An aspect without a table of its own is stored with its bucket or its objects.
        restore = lives[name].restore if name in lives else CARRIED
        moves = restore, declared.bucket_restore, declared.imports, declared.fork, declared.mirror
        label = f"`{name}`" if name.replace("_", " ") in title.lower() else f"`{name}` ({title})"
        yield label, dict(zip(MOVES, moves, strict=True)), declared.deletion.value


def _answer(treatment: Treatment) -> str:
    return "yes" if treatment.is_carried else "**no**"


def _merged(rows: Iterable[tuple[str, ...]]) -> list[tuple[str, ...]]:
    """Merge the rows that differ only in their label."""
    labels: dict[tuple[str, ...], list[str]] = {}
    for label, *cells in rows:
        labels.setdefault(tuple(cells), []).append(label)
    return [(", ".join(aspects), *cells) for cells, aspects in labels.items()]
