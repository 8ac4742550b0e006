"""Builds the table of what each move carries, from the declarations of aspects and tables."""

from __future__ import annotations

from sos.catalog.schema.all_tables import ALL_TABLES
from sos.catalog.schema.buckets.bucket_aspects import ASPECTS, CARRIED, Treatment

MOVE_COLUMNS = (
    *("Aspect", "Cluster restore", "Bucket restore", "Import", "Fork", "Promoted mirror"),
    "When the bucket is deleted",
)


def move_rows() -> tuple[list[tuple[str, ...]], list[str]]:
    """Return the rows, and the notes that their cells refer to by number."""
    notes: dict[str, int] = {}

    def cell(treatment: Treatment) -> str:
        answer = "yes" if treatment.is_carried else "**no**"
        if not treatment.reason:
            return answer
        return f"{answer}<sup>{notes.setdefault(treatment.reason, len(notes) + 1)}</sup>"

    lives = {table.life.aspect: table.life for table in ALL_TABLES if table.life.aspect}
    labels: dict[tuple[str, ...], list[str]] = {}  # Aspects with equal cells share a row.
    for name in dict.fromkeys(["objects", *ASPECTS, *lives]):
        declared = ASPECTS.get(name) or lives[name]
        title = ASPECTS[name].title if name in ASPECTS else name.replace("_", " ")
        # An aspect without a table of its own is stored with its bucket or its objects.
        restore = lives[name].restore if name in lives else CARRIED
        moves = restore, declared.bucket_restore, declared.imports, declared.fork, declared.mirror
        label = f"`{name}`" if name.replace("_", " ") in title.lower() else f"`{name}` ({title})"
        labels.setdefault((*map(cell, moves), declared.deletion.value), []).append(label)
    rows = [(", ".join(aspects), *cells) for cells, aspects in labels.items()]
    return rows, list(notes)
