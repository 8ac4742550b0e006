"""`sos lifecycle`: shows, pauses and resumes the expiration by lifecycle rules."""

import json
from typing import Final

import click

from sos.admin.client import decode
from sos.admin.messages import JsonObject
from sos.admin.operations.backups import (
    LIST_PAUSES,
    PAUSE_LIFECYCLE,
    RESUME_LIFECYCLE,
    Pause,
    PauseRow,
    Resumption,
)
from sos.admin.operations.buckets import DESCRIBE_BUCKET, LIST_BUCKETS, BucketRow, ExistingBucket
from sos.admin.operations.declaration import Page
from sos.base.text.times import format_iso_time
from sos.base.text.units import format_bytes
from sos.cli.buckets.arguments import UNCHECKED_BUCKET
from sos.cli.confirmation import confirm, yes_option
from sos.cli.credentials import data_option
from sos.cli.replies import ask, list_all
from sos.cli.target.flags import admin_option
from sos.cli.verbs import Verbs
from sos.net.address import Address

_CAUSES: Final = {
    "operator": "an operator",
    "restore": "a restore",
    "import": "an import",
    "rollback": "a rollback",
    "mirror": "the end of a mirror",
}

_json_option = click.option("--json", "as_json", is_flag=True, help="Print a JSON object.")
_bucket_argument = click.argument("bucket", type=UNCHECKED_BUCKET, required=False)


@click.group(cls=Verbs)
def lifecycle() -> None:
    """Pause and resume lifecycle rules."""


@lifecycle.command()
@admin_option
@data_option
@_json_option
@_bucket_argument
def show(admin: Address, data: str | None, as_json: bool, bucket: str | None) -> None:
    """Show the pauses of the cluster and of every bucket, or those that affect BUCKET."""
    if bucket is not None:  # This fails if the bucket does not exist.
        ask(admin, data, DESCRIBE_BUCKET, ExistingBucket(name=bucket))
    _show_pauses(admin, data, bucket, as_json=as_json)


@lifecycle.command()
@admin_option
@data_option
@_json_option
@_bucket_argument
def pause(admin: Address, data: str | None, as_json: bool, bucket: str | None) -> None:
    """Stop lifecycle rules from deleting anything, in BUCKET or in the whole cluster.

    The rules stay editable, and the header x-amz-expiration still gives their dates.
    """
    ask(admin, data, PAUSE_LIFECYCLE, Pause(bucket))
    _show_pauses(admin, data, bucket, as_json=as_json)


@lifecycle.command()
@admin_option
@data_option
@_json_option
@_bucket_argument
@yes_option
def resume(admin: Address, data: str | None, as_json: bool, bucket: str | None) -> None:
    """End the pause of BUCKET or of the cluster. Neither one ends the other.

    Everything that has become due meanwhile is deleted within an hour.
    """
    confirm(lambda: _resume_question(admin, data, bucket))
    ask(admin, data, RESUME_LIFECYCLE, Resumption(bucket))
    _show_pauses(admin, data, bucket, as_json=as_json)


def _resume_question(admin: Address, data: str | None, bucket: str | None) -> str | None:
    cluster, rows = _pauses(admin, data, bucket)
    pause = cluster if bucket is None else next(iter(rows), None)
    if pause is None:
        return None
    since = format_iso_time(decode(pause, PauseRow).since)
    buckets = decode(list_all(admin, data, LIST_BUCKETS, by="name"), list[BucketRow])
    usage = [row for row in buckets if bucket in (None, row.name)]
    objects = sum(row.objects for row in usage)
    size_bytes = sum(row.bytes for row in usage)
    return (
        f"{bucket or 'The cluster'} holds {objects:,} object(s) of {format_bytes(size_bytes)}, and "
        f"has been paused since {since}. Resume, and permanently delete whatever is due?"
    )


def _pauses(
    admin: Address, data: str | None, bucket: str | None
) -> tuple[JsonObject | None, list[JsonObject]]:
    """Return the pause of the cluster, and those of ``bucket`` or of every bucket."""
    rows: list[JsonObject] = []
    after = ""
    while True:
        page, document = ask(admin, data, LIST_PAUSES, Page(after))
        if not page.buckets:
            return document["cluster"], rows
        rows += [row for row in document["buckets"] if bucket in (None, row["name"])]
        after = page.buckets[-1].name


def _show_pauses(admin: Address, data: str | None, bucket: str | None, *, as_json: bool) -> None:
    cluster, rows = _pauses(admin, data, bucket)
    if as_json:
        click.echo(json.dumps({"cluster": cluster, "buckets": rows}, indent=2))
    elif cluster is None and not rows:
        click.echo(f"lifecycle rules are active in {bucket or 'every bucket'}")
    else:
        click.echo("\n".join(_describe(decode(row, PauseRow)) for row in (cluster, *rows) if row))


def _describe(row: PauseRow) -> str:
    cause = _CAUSES.get(row.reason, row.reason)
    command = f"sos lifecycle resume {row.name}".rstrip()
    if row.is_idle:
        history = "" if row.name else ", history windows and snapshot schedules"
        return (
            f"{row.name or 'the cluster'} has no lifecycle rules; because of {cause} at "
            f"{format_iso_time(row.since)}, new rules{history} delete nothing until `{command}`"
        )
    return (
        f"lifecycle rules are paused in {row.name or 'the whole cluster'} by {cause}, "
        f"since {format_iso_time(row.since)}: `{command}` ends that"
    )
