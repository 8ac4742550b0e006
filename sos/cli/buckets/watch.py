"""`sos watch`: prints the change feed of a bucket."""

import asyncio
import json
from contextlib import suppress
from typing import Final

import click
import msgspec

from sos.base.reporting.log_text import printable
from sos.base.text.times import format_iso_time
from sos.base.timing.backoff import Backoff
from sos.cli.buckets.arguments import BUCKET, KEY_TEXT
from sos.cli.live_output import PIPE_CHECK_S, note
from sos.cli.options import TRIMMED, fail
from sos.cli.target.flags import endpoint_options
from sos.cli.target.s3_port import s3_settings
from sos.host.terminal import is_output_closed
from sos.tools.transfer.s3_client import RetryPolicy, S3Client
from sos.tools.transfer.s3_replies import S3Refused, S3Unreachable
from sos.tools.transfer.s3_settings import S3Settings

_WAIT_S: Final = 20
_FIRST_PAUSE_S: Final = 0.1
_PAUSE_S_MAX: Final = 2.0
# The command repeats requests itself, so that it can report an outage and outlast it.
_ONE_ATTEMPT: Final = RetryPolicy(attempts=1, first_contact_attempts=1, stall_s=_WAIT_S + 15)


class _Event(msgspec.Struct):
    """The fields of an event that a readable line shows."""

    type: str
    key: str
    time: str
    size: int | None = None
    version_id: str | None = None
    delete_marker: bool = False
    transaction: str | None = None


class _Page(msgspec.Struct):
    events: list[dict[str, object]]
    cursor: str
    more: bool


@click.command()
@click.argument("bucket", type=BUCKET)
@endpoint_options
@click.option(
    "--prefix",
    metavar="PREFIX",
    type=KEY_TEXT,
    default="",
    help="Print only keys with this prefix.",
)
@click.option(
    "--after",
    metavar="CURSOR",
    type=TRIMMED,
    help="Start after this cursor, or with `now` at the next change. "
    "[default: the oldest event kept]",
)
@click.option("--no-follow", is_flag=True, help="Stop at the newest event instead of waiting.")
@click.option("--json", "as_json", is_flag=True, help="Print each event as one line of JSON.")
def watch(
    bucket: str,
    endpoint: str | None,
    prefix: str,
    after: str | None,
    no_follow: bool,
    as_json: bool,
) -> None:
    """Print the changes to a bucket's objects as they happen.

    The bucket needs a change feed: see `sos bucket changes enable`. The keys come from --data, or
    AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. If the node becomes unavailable, the command
    reconnects and misses no event. Ctrl-C prints the cursor at which to continue.
    """
    try:
        (after or "").encode()
    except UnicodeError as error:
        raise click.UsageError("--after must be UTF-8 text") from error
    if after == "":
        raise click.UsageError("--after needs a cursor, or `now`")
    settings = s3_settings(endpoint)
    watcher = _Watcher(bucket, prefix, after, follows=not no_follow, as_json=as_json)
    try:
        asyncio.run(watcher.run(settings))
    except KeyboardInterrupt:
        if watcher.cursor is not None:
            note(f"interrupted; to continue, add --after {watcher.cursor}")
        raise SystemExit(130) from None


class _Watcher:
    """Prints pages of events. ``cursor`` is the position after the last printed page."""

    def __init__(
        self, bucket: str, prefix: str, after: str | None, *, follows: bool, as_json: bool
    ) -> None:
        self.cursor = after
        self._bucket = bucket
        self._prefix = prefix
        self._follows = follows
        self._as_json = as_json

    async def run(self, settings: S3Settings) -> None:
        """Raises: BrokenPipeError once the output's reader is gone, also while no event arrives."""
        async with S3Client(settings, _ONE_ATTEMPT) as client:
            printing = asyncio.create_task(self._print_pages(client))
            try:
                while not printing.done():
                    if is_output_closed():
                        raise BrokenPipeError
                    await asyncio.wait([printing], timeout=PIPE_CHECK_S)
                printing.result()
            finally:
                printing.cancel()
                await asyncio.gather(printing, return_exceptions=True)

    async def _print_pages(self, client: S3Client) -> None:
        page = await self._read(client, wait_s=0)  # Not retried: the endpoint may be wrong.
        if self._follows:
            note(f"watching {self._bucket} at {client.endpoint}; Ctrl-C stops")
        while True:
            if page.events:
                click.echo("\n".join(map(json.dumps if self._as_json else _line, page.events)))
            self.cursor = page.cursor
            if not (self._follows or page.more):
                return
            try:
                page = await self._read(client, wait_s=_WAIT_S if self._follows else 0)
            except (S3Unreachable, S3Refused) as error:
                note(f"reconnecting after an error: {error}")
                page = await self._reconnect(client)
                note("reconnected")

    async def _reconnect(self, client: S3Client) -> _Page:
        backoff = Backoff(_FIRST_PAUSE_S, _PAUSE_S_MAX)
        while True:
            await asyncio.sleep(backoff.next_pause_s())
            with suppress(S3Unreachable, S3Refused):
                return await self._read(client, wait_s=0)

    async def _read(self, client: S3Client, wait_s: int) -> _Page:
        """Raises: S3Unreachable or S3Refused if a retry may succeed, and else CommandFailed."""
        query = [("sos-changes", ""), ("prefix", self._prefix), ("wait", str(wait_s))]
        if self.cursor is not None:
            query.append(("after", self.cursor))
        try:
            reply = await client.request("GET", self._bucket, query=query)
            return msgspec.json.decode(reply.body, type=_Page)
        except msgspec.DecodeError:
            fail(f"{client.endpoint} has no change feed: use the S3 port of SOS")
        except S3Refused as error:
            if error.is_transient:
                raise
            fail(self._explain(error))

    def _explain(self, error: S3Refused) -> str:
        if error.code == "ChangeFeedNotEnabled":
            return (
                f"the change feed of {self._bucket} is off: "
                f"`sos bucket changes enable {self._bucket}` turns it on"
            )
        if error.code == "CursorExpired":
            return (
                "the cursor has expired, so events after it are lost: "
                "run the command without --after to start at the oldest event kept"
            )
        return str(error)


def _line(row: dict[str, object]) -> str:
    """Return the time, the type, the size and the key of an event, and then its details."""
    event = msgspec.convert(row, _Event)
    size = f"{event.size or 0:,}" if event.type == "created" else "-"
    details = [
        "delete marker" if event.delete_marker else "",
        f"version {event.version_id}" if event.version_id else "",
        f"transaction {event.transaction}" if event.transaction else "",
    ]
    line = f"{format_iso_time(event.time)}  {event.type:7}  {size:>13}  {event.key}"
    return printable(f"{line}  ({', '.join(filter(None, details))})" if any(details) else line)
