"""Reports the buckets that `--all` leaves out."""

from typing import Final

import click

from sos.admin.client import decode
from sos.admin.operations.mirrors import MirrorRow
from sos.cli.options import fail, warn
from sos.shared.mirrors import ALL_BUCKETS
from sos.status.mirror_types import OTHER_ACCOUNTS_NOTE, SkippedBucket

_HAS_SKIPPED: Final = "sos.mirror.has_skipped"


def warn_of_skipped(rows: list[MirrorRow]) -> None:
    """Report skipped buckets on standard error, because the JSON output lists only mirrors."""
    for search in (row for row in rows if row["bucket"] == ALL_BUCKETS):
        skipped = decode(search["skipped"], list[SkippedBucket])
        for bucket in skipped:
            warn(bucket.describe())
        click.echo(f"note: {OTHER_ACCOUNTS_NOTE}", err=True)
        click.get_current_context().meta[_HAS_SKIPPED] = not all(
            bucket.is_excluded for bucket in skipped
        )


def fail_if_strict_and_skipped() -> None:
    """Fail under --strict if buckets were skipped that the operator has not excluded.

    Call this when the command has done its work.
    """
    context = click.get_current_context()
    if context.params.get("strict") and context.meta.get(_HAS_SKIPPED):
        fail("--strict: the source may have buckets without a mirror")
