"""`sos task`: lists the cluster's stepwise work, and cancels rollbacks and forks."""

import json
import time
from typing import Final

import click

from sos.admin.operations.tasks import CANCEL_TASK, LIST_TASKS, TaskId
from sos.cli.buckets.arguments import BUCKET
from sos.cli.buckets.snapshot_api import connect
from sos.cli.credentials import data_option
from sos.cli.options import TRIMMED, fail
from sos.cli.replies import ask, print_reply
from sos.cli.target.flags import admin_option, endpoint_options
from sos.cli.target.resolver import current_target
from sos.cli.target.s3_port import s3_settings
from sos.cli.text import columns
from sos.cli.verbs import Verbs
from sos.net.address import Address
from sos.status.status_types import Pending

_POLL_S: Final = 0.2
_COLUMNS: Final = ("id", "kind", "bucket", "target", "state")

_json_option = click.option("--json", "as_json", is_flag=True, help="Print JSON.")


@click.group(cls=Verbs)
def task() -> None:
    """List background work, and cancel a rollback or fork."""


@task.command("list")
@admin_option
@data_option
@_json_option
def list_tasks(admin: Address, data: str | None, as_json: bool) -> None:
    """Show the unfinished rollbacks, forks, mirror rounds, backfills and cleanups.

    Without the root key, `sos snapshot list` shows the rollbacks and forks of one bucket.
    """
    listing, document = ask(admin, data, LIST_TASKS, {})
    rows = listing.tasks
    lines = columns([(*_COLUMNS, "keys"), *map(_cells, rows)]) if rows else ["no tasks are running"]
    print_reply(document["tasks"], as_json, *lines)


def _cells(row: Pending) -> tuple[str, ...]:
    keys = f"{row.done:,} of about {row.total:,}" if row.state == "applying" else "-"
    return row.id, row.kind, row.bucket or "-", row.target or "-", row.state, keys


@task.command()
@click.argument("task_id", metavar="ID", type=TRIMMED)
@click.option(
    "--bucket",
    type=BUCKET,
    help="The bucket that is rolled back or forked. The command then uses the S3 port, with any "
    "key that could start the task.",
)
@endpoint_options
@_json_option
def cancel(task_id: str, bucket: str | None, endpoint: str | None, as_json: bool) -> None:
    """Cancel a rollback or fork whose result is not visible yet, and wait until it is reverted.

    In a bucket with a change feed or webhooks, a rollback can be cancelled only before it writes.
    """
    if endpoint is not None and bucket is None:
        raise click.UsageError("--endpoint needs --bucket")
    try:
        if bucket is None:
            _cancel_as_operator(task_id)
        else:
            with connect(s3_settings(endpoint), bucket) as api:
                api.wait_for(api.change("POST", "cancel", {"id": task_id}))
    except KeyboardInterrupt:
        fail("interrupted, but a cancellation that has started continues", 130)
    document = json.dumps({"id": task_id, "state": "cancelled"}, indent=2)
    click.echo(document if as_json else f"cancelled the task {task_id}: it changed nothing")


def _cancel_as_operator(task_id: str) -> None:
    data = click.get_current_context().params["data"]
    admin = current_target().admins[0]
    ask(admin, data, CANCEL_TASK, TaskId(task_id))
    while any(row.id == task_id for row in ask(admin, data, LIST_TASKS, {}).reply.tasks):
        time.sleep(_POLL_S)
