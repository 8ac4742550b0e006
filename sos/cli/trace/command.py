"""`sos trace`: prints the requests that all nodes answer."""

import json
import os
import re
import secrets
import signal
import sys
from contextlib import closing
from datetime import UTC, datetime
from operator import itemgetter
from typing import Final

import click
from msgspec import Struct

from sos.admin.client import decode
from sos.admin.messages import JsonObject
from sos.admin.operations.trace import StrictPoll, TracePage
from sos.base.reporting.log_text import printable
from sos.base.text.times import format_iso_time
from sos.base.text.units import format_bytes
from sos.cli.buckets.arguments import BUCKET, KEY_TEXT
from sos.cli.credentials import data_option, signing_secret
from sos.cli.live_output import PIPE_CHECK_S, note
from sos.cli.options import TRIMMED
from sos.cli.quantities import DURATION_MS
from sos.cli.target.flags import admins_option
from sos.cli.trace.coverage import Coverage
from sos.cli.trace.poller import Poller
from sos.host.terminal import is_output_closed
from sos.net.address import Address

_FILTER_BYTES_MAX: Final = 1024


def _check_access_key(_: click.Context, __: click.Parameter, text: str | None) -> str | None:
    try:
        if text is not None and not 0 < len(text.encode()) <= _FILTER_BYTES_MAX:
            raise click.BadParameter(f"expected 1 to {_FILTER_BYTES_MAX} bytes")
    except UnicodeError as error:
        raise click.BadParameter("expected UTF-8 text") from error
    return text


def _statuses(_: click.Context, __: click.Parameter, texts: tuple[str, ...]) -> tuple[int, ...]:
    statuses: set[int] = set()
    for word in (word.strip().lower() for text in texts for word in text.split(",")):
        if not re.fullmatch("[1-5]([0-9]{2}|xx)", word):
            raise click.BadParameter(f"{word!r}: expected a status such as 404 or 5xx")
        statuses.update(range(int(word.replace("x", "0")), int(word.replace("x", "9")) + 1))
    return tuple(sorted(statuses))


@click.command()
@admins_option
@data_option
@click.option("--bucket", metavar="NAME", type=BUCKET, help="Only requests for this bucket.")
@click.option("--key", metavar="KEY", type=KEY_TEXT, help="Only this object key.")
@click.option(
    "--prefix", metavar="PREFIX", type=KEY_TEXT, help="Only object keys with this prefix."
)
@click.option(
    "--access-key",
    metavar="ID",
    type=TRIMMED,
    callback=_check_access_key,
    help="Only requests with this access key or its sessions, even if their signature is wrong.",
)
@click.option(
    "--status",
    "statuses",
    metavar="STATUS",
    multiple=True,
    callback=_statuses,
    help="Only these HTTP statuses, such as 403 or 4xx,5xx.",
)
@click.option(
    "--slower-than",
    "slower_than_ms",
    metavar="DURATION",
    type=DURATION_MS,
    help="Only requests that took this long, such as 250ms. Waiting for events does not count.",
)
@click.option("--json", "as_json", is_flag=True, help="Print each request as one line of JSON.")
def trace(
    *,
    admins: tuple[Address, ...],
    data: str | None,
    bucket: str | None,
    key: str | None,
    prefix: str | None,
    access_key: str | None,
    statuses: tuple[int, ...],
    slower_than_ms: float | None,
    as_json: bool,
) -> None:
    """Print the S3 requests of all nodes as they finish.

    A line has the time in UTC, the node, status, operation, duration, body bytes, client, caller
    and object. A request must pass every filter. Query strings, signatures, tokens and encryption
    keys are never shown. Notes about dropped lines and untraced nodes go to standard error.
    """
    if key and prefix:
        raise click.UsageError("give --key or --prefix, not both")
    poll = StrictPoll(
        secrets.token_hex(8),
        bucket or "",
        key or "",
        prefix or "",
        access_key or "",
        statuses,
        slower_than_ms or 0.0,
    )
    for stop_signal in (signal.SIGINT, signal.SIGTERM):
        signal.signal(stop_signal, lambda number, _: sys.exit(128 + number))
    with closing(Poller(admins, signing_secret(data), poll)) as poller:
        try:
            _print_pages(poller, as_json=as_json)
        except SystemExit:
            # Otherwise the flush at exit would wait for a reader that has stalled.
            os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
            raise


def _print_pages(poller: Poller, *, as_json: bool) -> None:
    """Raises: BrokenPipeError once the output's reader is gone, also while no request arrives."""
    coverage = Coverage()
    while not is_output_closed():
        match poller.take(PIPE_CHECK_S):
            case str(text):
                note(text)
            case TracePage() as page:
                for text in coverage.notes(page):
                    note(text)
                if rows := _rows(page):
                    click.echo("\n".join(map(json.dumps if as_json else _line, rows)))
    raise BrokenPipeError


def _rows(page: TracePage) -> list[JsonObject]:
    """Return the page's requests in the order in which they ended, by their nodes' clocks."""
    rows = []
    for batch in page.batches:
        for fields in batch.requests:
            ended = datetime.fromtimestamp(fields.pop("time_ms") / 1000, UTC)
            time = ended.isoformat(timespec="milliseconds").replace("+00:00", "Z")
            rows.append({"time": time, "node": batch.node, "gateway": batch.gateway, **fields})
    return sorted(rows, key=itemgetter("time"))


class _Request(Struct, frozen=True):
    """The fields of a traced request that the text shows."""

    time: str
    node: str
    method: str
    operation: str
    status: int
    ms: float
    bytes_received: int
    bytes_sent: int
    resource: str
    client: str | None = None
    bucket: str | None = None
    key: str | None = None
    error_code: str | None = None
    access_key: str | None = None
    claimed_access_key: str | None = None
    user: str | None = None
    role: str | None = None


def _line(fields: JsonObject) -> str:
    row = decode(fields, _Request)
    operation = row.method if row.operation == "None" else row.operation
    caller = row.role or row.user or row.access_key or "anonymous"
    if row.claimed_access_key:
        caller = f"unverified:{row.claimed_access_key}"
    cells = [
        format_iso_time(row.time),
        row.node,
        f"{row.status} {operation:16}",
        f"{row.ms:7.1f} ms",
        f"{format_bytes(row.bytes_received + row.bytes_sent):>9}",
        row.client or "-",
        caller,
        "/".join(filter(None, (row.bucket, row.key))) or row.resource,
        row.error_code and f"({row.error_code})",
    ]
    line = printable("  ".join(filter(None, cells)))
    if row.status < 400 or os.environ.get("NO_COLOR"):
        return line
    return click.style(line, fg="yellow" if row.status < 500 else "red")
