"""The names of bucket snapshots, and the aliases under which S3 clients read them. Pure."""

import hashlib
import re
from collections.abc import Sequence
from typing import Final

ALIAS_SUFFIX: Final = "-s3alias"
NAME_RULES: Final = "use 1 to 63 characters of a-z and 0-9, with single dots or hyphens inside"
REPORTED_MAX: Final = 10  # A damage report names this many snapshots of one object, oldest first.
_NAME: Final = re.compile(r"[a-z0-9]+([.-][a-z0-9]+)*")
_WINDOW_ALIAS: Final = re.compile(r"past-([0-9a-f]{1,16})-([0-9a-f]{1,15})-[0-9a-f]{16}-s3alias")
_CHARS_MAX: Final = 63
_SEPARATOR: Final = "--"  # Snapshot names cannot contain this, so an alias splits at the last.


def is_snapshot_name(name: str) -> bool:
    """Return whether a snapshot can have this name."""
    return len(name) <= _CHARS_MAX and _NAME.fullmatch(name) is not None


def alias_of(bucket: str, name: str) -> str:
    """Return ``BUCKET--NAME-s3alias``, or a digest of it if that is too long for a bucket name."""
    alias = f"{bucket}{_SEPARATOR}{name}{ALIAS_SUFFIX}"
    if len(alias) <= _CHARS_MAX:
        return alias
    return f"snapshot-{hashlib.blake2b(alias.encode(), digest_size=16).hexdigest()}{ALIAS_SUFFIX}"


def window_alias(bucket: str, bucket_id: int, number: int) -> str:
    """Return the alias of a state in the history window. Forming it needs the bucket's name."""
    digest = hashlib.blake2b(bucket.encode(), digest_size=8).hexdigest()
    return f"past-{bucket_id:x}-{number:x}-{digest}{ALIAS_SUFFIX}"


def split_window_alias(name: str) -> tuple[int, int] | None:
    """Return the bucket id and the number, if ``name`` has the form of a ``window_alias``."""
    match = _WINDOW_ALIAS.fullmatch(name)
    return None if match is None else (int(match[1], 16), int(match[2], 16))


def is_alias(name: str) -> bool:
    """Return whether a bucket name in a request has the form of an alias."""
    return name.endswith(ALIAS_SUFFIX) and len(name) <= _CHARS_MAX and name.isascii()


def split_alias(alias: str) -> tuple[str, str] | None:
    """Return the bucket and the snapshot in an alias, or None if the alias is a digest."""
    bucket, _, name = alias.removesuffix(ALIAS_SUFFIX).rpartition(_SEPARATOR)
    return (bucket, name) if bucket and is_alias(alias) else None


def history_note(snapshots: Sequence[str] | None) -> str:
    """Return what follows a damaged object's name. None means that it is not a before-image."""
    if snapshots is None:
        return ""
    if not snapshots:
        return " (in the bucket's history)"
    more = " and perhaps later ones" if len(snapshots) == REPORTED_MAX else ""
    return f" (in the snapshot{'s' * (len(snapshots) > 1)} {', '.join(snapshots)}{more})"
