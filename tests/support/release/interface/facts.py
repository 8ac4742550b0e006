"""The facts that describe a JSON document, and the files that pin facts."""

import re
from pathlib import Path

_PINNED = Path(__file__).with_name("pinned")
_HEADER = """\
# What the manual of the last release shows, one fact per line. Each must still hold.
# Written by `python -m tests.support.release.interface COMMIT`.
# A JSON path without a type must be present, but its value was null or depends on timing.
"""
JSON_TYPES = {
    dict: "object",
    list: "array",
    str: "string",
    bool: "boolean",
    int: "integer",
    float: "number",
}
# The patterns below are searched in "SOURCE PATH".
# The keys of these objects are data, such as the ids of backups.
_MAPS = (
    r"^GET /damaged \$",
    r"^POST /trace \$\.members",
    r"^sos backup verify .*\.damaged_backups",
    r"^sos import .*\.(buckets|identities)",
    r"^POST /iam/(own|rights) \$\.rights",
    r"/list-canned-policies \$",
)
# These fields have a value or content only while work is in progress. No scenario can wait for
# that, so only their presence is recorded. declarations.py pins most of their types.
_TRANSIENT = (
    r"(status|member list) .*\.(eta_s|catalog_copy|resync|progress)",
    r"scrub.*\.(eta_s|bytes_s)",
    r"^(POST /mirrors|sos mirror create) .*\.(reached_ms|lag_s)",
    r"disk.*\.drain",
    r"^GET /usage \$\.\w+(_s|_ms|_bytes)\[\]",  # The steps without a record are null.
)
# These are absent unless work is in progress or a node is slow.
_INCIDENTAL = (
    r"(?<!^GET /tasks \$)\.(untried|tasks|waiting_for|busy)\[\]",
    r"^sos prove \$\.reasons\..*",
    r"\.physical_disks\[\]",  # These depend on the machine.
)


def _matches(patterns, source, path):
    return re.search(f"(?:{'|'.join(patterns)})$", f"{source} {path}") is not None


def shape(source, value, path="$"):
    """Yield the path and the type of everything in the JSON ``value``."""
    if _matches(_INCIDENTAL, source, path):
        return
    if value is None or _matches(_TRANSIENT, source, path):
        yield f"json {source} {path}"
        return
    yield f"json {source} {path}: {JSON_TYPES[type(value)]}"
    if isinstance(value, dict):
        is_map = _matches(_MAPS, source, path)
        for key, item in value.items():
            yield from shape(source, item, f"{path}.{'*' if is_map else key}")
    elif isinstance(value, list):
        for item in value:
            yield from shape(source, item, f"{path}[]")


def with_implied(facts):
    """Add the weaker facts: a key with a type is present, and an integer is a number.

    A command also still works with its optional arguments, without an optional last one, and with
    a repeatable one once.
    """
    commands = {fact.removesuffix("...") for fact in facts if fact.startswith("command ")}
    commands |= {re.sub(r" \[[A-Z_]+\]$", "", fact) for fact in commands}
    commands |= {re.sub(r"\[([A-Z_]+)\](?= |$)", r"\1", fact) for fact in commands}
    typed = [fact.rpartition(": ") for fact in facts if fact.startswith("json ")]
    numbers = {f"{path}: number" for path, _, kind in typed if kind == "integer"}
    return facts | commands | numbers | {path for path, _, _ in typed if path}


def pinned(part="*"):
    """Return the released facts of one part, by default of all."""
    lines = (line for file in _PINNED.glob(f"{part}.txt") for line in file.read_text().splitlines())
    return {line for line in lines if line and line[0] != "#"}


def pin(parts):
    """Replace the pinned facts. A fact goes to the file of the first part that implies it."""
    implied = set()
    for part, observed in parts.items():
        facts = observed - implied
        implied |= with_implied(facts)
        facts -= {fact.rpartition(": ")[0] for fact in facts if fact.startswith("json ")}
        lines = "".join(f"{fact}\n" for fact in sorted(facts))
        (_PINNED / f"{part}.txt").write_text(_HEADER + lines)
