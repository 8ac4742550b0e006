"""Pins the fields and enum members that the last release knows in each stored class.

At a release, run `python -m tests.support.release.schema`.
"""

import json
from enum import Enum
from pathlib import Path
from typing import Annotated, get_args, get_origin

from sos.base.features import LEVEL
from sos.catalog.schema import all_tables, keys, model  # noqa: F401 - it declares every table
from sos.catalog.schema.buckets.website import Website
from sos.catalog.schema.commands import Command
from sos.catalog.schema.feed.notifications import NotificationRule
from sos.catalog.schema.later_fields import classes_in
from sos.catalog.schema.results import Result
from sos.catalog.schema.tables import TABLES_BY_PREFIX
from sos.shared.lifecycle_rule import LifecycleRule
from sos.shared.since import (
    class_level,
    field_defaults,
    field_levels,
    field_types,
    is_record_type,
)

GOLDEN = Path(__file__).parents[2] / "unit" / "golden"
PINNED = GOLDEN / "released_classes.json"
_OTHER_ROWS = (model.ObjectRecord, model.BucketRecord, model.BlobRecord, model.FinishedUpload)


def stored_classes():
    """Return the classes of commands, results, rows and documents, and the enums in commands.

    Other enums need no level, because only a rule can choose their members.
    """
    roots = [Result, *_OTHER_ROWS, *_row_types()]
    records = {cls for root in roots for cls in classes_in(root) if is_record_type(cls)}
    carried = classes_in(Command | LifecycleRule | NotificationRule | Website)
    return sorted(records.union(carried), key=lambda cls: cls.__name__)


def _row_types():
    rows = json.loads((GOLDEN / "catalog_records.json").read_text())
    for name in (name.removesuffix(".key") for name in rows if name.endswith(".key")):
        row_key = bytes.fromhex(rows[f"{name}.key"])
        table = TABLES_BY_PREFIX.get(row_key[: keys.PREFIX_BYTES])
        if table and not row_key.startswith(tuple(keys.OBJECTS)):  # These also hold pointers.
            yield type(table.decode(row_key, bytes.fromhex(rows[f"{name}.value"])))


def describe(cls, level):
    """Return what a node of this feature level knows about a class.

    An unset later field is not stored, so its default is part of the format.
    """
    if issubclass(cls, Enum):
        return " ".join(f"{member.name}={member.value}" for member in cls if member.level <= level)
    levels = field_levels(cls)
    types = field_types(cls)
    names = [name for name in types if name not in levels]
    names += sorted(name for name in levels if levels[name] <= level)
    words = []
    for name in names:
        parts = [part.__name__ for part in _parts(types[name]) if class_level(part) <= level]
        since = f"@{levels[name]}={field_defaults(cls)[name]!r}" if name in levels else ""
        words.append(name + since + (f"({'|'.join(sorted(parts))})" if parts else ""))
    return " ".join(words)


def _parts(annotation):
    """Return the classes that an annotation names itself."""
    if is_record_type(annotation) and isinstance(annotation, type):
        return {annotation}
    arguments = get_args(annotation)
    return set().union(
        *map(_parts, arguments[:1] if get_origin(annotation) is Annotated else arguments)
    )


if __name__ == "__main__":
    classes = {cls.__name__: describe(cls, LEVEL) for cls in stored_classes()}
    PINNED.write_text(json.dumps({"level": LEVEL, "classes": classes}, indent=2) + "\n")
