"""`sos snapshot`, `sos bucket fork` and `sos bucket history`: the past states of a bucket."""

import functools
import json
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from operator import itemgetter
from typing import NamedTuple

import click

from sos.admin.client import for_terminal
from sos.admin.messages import JsonObject
from sos.base.names.prefix_advice import prefix_advice
from sos.base.text.durations import format_duration
from sos.base.text.times import format_time
from sos.base.text.units import format_bytes
from sos.cli.buckets import losses
from sos.cli.buckets.arguments import BUCKET, KEY_TEXT, NEW_BUCKET, NEW_SNAPSHOT, SNAPSHOT
from sos.cli.buckets.snapshot_api import SnapshotApi, command_line, connect, describe_task
from sos.cli.confirmation import confirm, yes_option
from sos.cli.live_display import LiveLine
from sos.cli.options import fail, warn
from sos.cli.protection import denied_readers_option, report_differences, strict_option
from sos.cli.quantities import COUNT_LIMIT, DURATION_S, PAST_TIME, Age, Moment
from sos.cli.repetition import OneValueOption, one_value_option
from sos.cli.target.flags import endpoint_options
from sos.cli.target.s3_port import s3_settings
from sos.cli.text import columns
from sos.cli.verbs import Verbs
from sos.shared.differences import ProtectionDifference
from sos.tools.transfer.s3_replies import S3Refused


class Output(NamedTuple):
    """What a command prints with and without ``--json``."""

    document: object
    lines: list[str]
    differences: Sequence[JsonObject] = ()
    failure: str = ""  # Why the command exits with 1 after it has printed its result.


def on_bucket(function: Callable[..., Output]) -> Callable[..., None]:
    """Add BUCKET and the shared options, pass the bucket's API, and print the output."""

    @click.argument("bucket", type=BUCKET)
    @endpoint_options
    @click.option("--json", "as_json", is_flag=True, help="Print JSON.")
    @functools.wraps(function)
    def command(
        bucket: str, endpoint: str | None, as_json: bool, strict: bool = False, **flags: object
    ) -> None:
        with connect(s3_settings(endpoint), bucket) as api:
            document, lines, differences, failure = function(api, **flags)
        text = json.dumps(document, indent=2) if as_json else "\n".join(map(for_terminal, lines))
        click.echo(text)
        found = map(ProtectionDifference.from_json, differences)
        report_differences(found, strict=strict, as_json=as_json)
        if failure:
            fail(failure)

    return command


def _check_prefix(context: click.Context, _: click.Parameter, prefix: str | None) -> str | None:
    if advice := prefix_advice(prefix or "", context.params.get("bucket") or ""):
        warn(for_terminal(advice))
    return prefix


_prefix_option = functools.partial(
    click.option,
    "--prefix",
    type=KEY_TEXT,
    callback=_check_prefix,
    help="Only keys that start with this text. It has no wildcards.",
)
# The --prefix of a command that deletes the keys that it selects.
one_prefix_option = _prefix_option(
    cls=OneValueOption, advice="run the command once for each prefix"
)
_keep_encryption_option = click.option(
    "--keep-encryption",
    is_flag=True,
    help="Accept objects that are older than the encryption settings. Unencrypted ones stay so.",
)


@click.group(cls=Verbs)
def snapshot() -> None:
    """Keep, compare and return to past states of a bucket.

    See also `sos bucket history` and `sos bucket fork`.
    """


@snapshot.command()
@on_bucket
@click.argument("name", type=NEW_SNAPSHOT)
@click.option(
    "--at",
    type=PAST_TIME,
    help='A past state that `sos bucket history` keeps: an age such as 10m, or "2027-01-05 14:30". '
    "A time without Z or an offset is in this machine's time zone.",
)
def create(api: SnapshotApi, name: str, at: Age | Moment | None) -> Output:
    """Keep the current objects of BUCKET as the snapshot NAME."""
    arguments: JsonObject = {"name": name}
    if isinstance(at, Age):
        arguments["ago-s"] = at.age_s
    elif isinstance(at, Moment):
        arguments["at-ms"] = at.unix_s * 1000
    row = api.change("PUT", "snapshots", arguments)
    if at is not None:
        asked_s = row["created_ms"] // 1000 - at.age_s if isinstance(at, Age) else at.unix_s
        if row["time_ms"] < asked_s * 1000:
            warn("a rollback was running at that time: the snapshot has the state before it began")
    created = f"created the snapshot {name} of {api.bucket} as of {format_time(row['time_ms'])}"
    return Output(row, [created, f"any S3 client reads it at s3://{row['alias']}/"])


@snapshot.command("list")
@on_bucket
def list_snapshots(api: SnapshotApi) -> Output:
    """Show the snapshots of BUCKET, the space that they retain, and running operations."""
    listing = _listing(api)
    lines = _table(listing) or [f"no snapshots: `sos snapshot create {api.bucket} NAME` takes one"]
    facts = [
        ("retained", _retained(listing["retained_bytes"])),
        ("history", _window(listing["history"])),
        ("schedule", _schedule(listing["schedule"])),
        *_website_facts(listing),
        *(("running", f"{describe_task(task)} (task {task['id']})") for task in listing["tasks"]),
    ]
    return Output(listing, [*lines, "", *columns(facts)])


@snapshot.command()
@on_bucket
@click.argument("key", type=KEY_TEXT)
def find(api: SnapshotApi, key: str) -> Output:
    """Show the snapshots of BUCKET that hold an object with exactly this KEY."""
    listing = _listing(api, key)
    lines = _table(listing) or [f"no snapshot of {api.bucket} holds {key!r}"]
    if listing["history"]:
        lines.append(f"the bucket's history may hold the key: it {_window(listing['history'])}")
    return Output(listing, lines)


@snapshot.command()
@on_bucket
@click.argument("name", type=SNAPSHOT)
@yes_option
def delete(api: SnapshotApi, name: str) -> Output:
    """Delete the snapshot NAME of BUCKET. Objects that only this snapshot holds are lost."""
    confirm(lambda: _deletion_question(api, name))
    api.change("DELETE", "snapshots", {"name": name})
    return Output({"name": name}, [f"deleted the snapshot {name} of {api.bucket}"])


@snapshot.command()
@on_bucket
@click.argument("old", type=SNAPSHOT)
@click.argument("new", type=SNAPSHOT, required=False)
@_prefix_option()
def diff(api: SnapshotApi, old: str, new: str | None, prefix: str | None) -> Output:
    """Show the keys that differ between the snapshot OLD and the snapshot NEW, or the present."""
    changes = sorted(_changes(api, old, new, prefix), key=itemgetter("key"))
    lines = [
        f"{row['change']:7}  {format_bytes(row['size']):>10}  {row['key']}"
        + (f"  (its data in {old} is lost)" if row.get("is_lost") else "")
        for row in changes
    ]
    return Output(changes, lines or [f"no differences{_under(prefix)}"])


@snapshot.command()
@on_bucket
@click.argument("name", type=SNAPSHOT)
@one_prefix_option
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@_keep_encryption_option
@strict_option
def rollback(
    api: SnapshotApi, name: str, prefix: str | None, yes: bool, keep_encryption: bool
) -> Output:
    """Return BUCKET to the snapshot NAME. This also deletes the objects that were added since.

    SOS first takes a snapshot with which the rollback can be undone. Readers see the old state or
    the new one, and writes to the affected range get 503 meanwhile. Lifecycle rules that would
    delete restored objects again are paused, if the caller may change them.

    A readable object is kept if its data in the snapshot is known to be lost. The command names
    each key whose data is lost, and then exits with 1.
    """
    scope = f"{api.bucket}{_under(prefix)}"
    if not yes:
        given = click.get_current_context().params
        if given["as_json"]:
            raise click.UsageError("--json needs --yes")
        counts: Counter[str] = Counter()
        for row in _changes(api, name, None, prefix):
            counts["kept" if row.get("is_kept") else row["change"]] += 1
            if row.get("is_lost"):
                warn(for_terminal(_describe_lost(row)))
        if not counts and not given["strict"]:
            same = f"nothing to roll back: {scope} does not differ from {name} in content"
            advice = "locks and ACLs were not compared: --yes restores or reports them"
            return Output(None, [same, advice])
        confirm(
            f"This restores {counts['deleted']:,} deleted and {counts['changed']:,} changed "
            f"object(s), and deletes {counts['added']:,} added since. Roll back {scope} to {name}?",
            is_required=True,
        )
    keeps = "true" if keep_encryption else None
    task = api.run_task("rollback", {"snapshot": name, "prefix": prefix, "keep-encryption": keeps})
    flags = (["--prefix", prefix] if prefix else []) + (["--keep-encryption"] if keeps else [])
    undo = command_line("snapshot", "rollback", api.bucket, task["undo_snapshot"], *flags)
    effect = f"restored {task['restored']:,} and deleted {task['deleted']:,} object(s)"
    lines = [f"rolled back {scope} to {name}: {effect}", f"undo: {undo}"]
    if pin := api.overview().get("website_pin"):
        lines.append(f"the website is unchanged: it is pinned to the snapshot {pin}")
    failure = ""
    if lost_count := task.get("lost_count"):
        task["lost_objects"] = _lost_objects(api, task)
        lines += map(_describe_lost, task["lost_objects"])
        failure = (
            f"the data of {lost_count:,} object(s) in {name} is lost: get it back from a backup "
            "with `sos restore --missing`, and then repeat the rollback"
        )
    return Output(task, lines, task["protection_differences"], failure)


def _lost_objects(api: SnapshotApi, task: JsonObject) -> list[JsonObject]:
    """Return the objects whose data a rollback has found to be lost.

    The task names only the first ones. The diff between its snapshot and its undo snapshot has all.
    """
    found = {row["key"]: row["is_kept"] for row in task["lost_objects"]}
    if len(found) < task["lost_count"]:
        for row in _changes(api, task["snapshot"], task["undo_snapshot"], task["prefix"] or None):
            if row.get("is_lost"):
                found.setdefault(row["key"], row["is_kept"])
    return [{"key": key, "is_kept": is_kept} for key, is_kept in sorted(found.items())]


def _describe_lost(row: JsonObject) -> str:
    outcome = "the current object is kept" if row["is_kept"] else "the key is unreadable"
    return f"lost in the snapshot, so {outcome}: {row['key']}"


@snapshot.command()
@on_bucket
@one_value_option("--every", "every_s", type=DURATION_S, help="The interval, such as 1h or 1d.")
@one_value_option("--keep", type=COUNT_LIMIT, help="How many scheduled snapshots to keep.")
@click.option("--disable", "off", is_flag=True, help="End the schedule. Its snapshots stay.")
@yes_option
def schedule(api: SnapshotApi, every_s: int | None, keep: int | None, off: bool) -> Output:
    """Set or show the schedule of regular snapshots of BUCKET.

    The snapshots are named auto-YYYYMMDD-HHMMSS, in UTC.
    """
    if (every_s is None) != (keep is None) or (off and every_s):
        raise click.UsageError("give both --every and --keep, or only --disable")
    if every_s and keep:
        confirm(lambda: losses.shorter_schedule(api.bucket, readable_listing(api), every_s, keep))
    if off or every_s:
        api.change("PUT", "schedule", {"every-s": every_s or 0, "keep": keep})
        plan = None if off else {"every_s": every_s, "keep": keep}
    else:
        plan = api.overview()["schedule"]
    return Output({"schedule": plan}, [f"schedule of {api.bucket}: {_schedule(plan)}"])


@click.command()
@on_bucket
@one_value_option(
    "--keep", "keep_s", type=DURATION_S, help="How long to keep each state, such as 7d."
)
@click.option("--disable", "off", is_flag=True, help="Discard the states that no snapshot holds.")
@yes_option
def history(api: SnapshotApi, keep_s: int | None, off: bool) -> Output:
    """Set or show how long BUCKET keeps every past state, for `sos snapshot create --at`."""
    if off and keep_s:
        raise click.UsageError("--disable contradicts --keep: give one or the other")
    if off or keep_s:
        confirm(lambda: losses.shorter_history(api.bucket, readable_listing(api), keep_s or 0))
        api.set_history(keep_s or 0)
    window = api.overview()["history"]
    return Output({"history": window}, [f"history of {api.bucket}: {_window(window)}"])


@click.command()
@on_bucket
@click.argument("new", type=NEW_BUCKET)
@click.option("--snapshot", "name", type=SNAPSHOT, help="Fork this snapshot, not the present.")
@_keep_encryption_option
@denied_readers_option
@strict_option
def fork(
    api: SnapshotApi, new: str, name: str | None, keep_encryption: bool, allow_denied_readers: bool
) -> Output:
    """Create the private, independent bucket NEW with the objects of BUCKET, copying no data."""
    arguments = {
        "target": new,
        "snapshot": name,
        "keep-encryption": "true" if keep_encryption else None,
        "allow-denied-readers": "true" if allow_denied_readers else None,
    }
    task = api.run_task("fork", arguments)
    source = f"the snapshot {name} of {api.bucket}" if name else api.bucket
    line = f"created {new} with {task['restored']:,} object(s) from {source}"
    return Output(task, [line], task["protection_differences"])


def _listing(api: SnapshotApi, key: str | None = None) -> JsonObject:
    listing, *rest = api.pages("snapshots", {"key": key})
    listing["snapshots"] += [row for page in rest for row in page["snapshots"]]
    del listing["next"]
    return listing


def readable_listing(api: SnapshotApi, key: str | None = None) -> JsonObject | None:
    """Return None for a key that may change snapshots without reading them."""
    try:
        return _listing(api, key)
    except S3Refused as error:
        if error.code != "AccessDenied":
            raise
        return None


def _deletion_question(api: SnapshotApi, name: str) -> str | None:
    question = f"Permanently delete the snapshot {name} of {api.bucket}?"
    if (listing := readable_listing(api)) is None:
        return question
    for row in listing["snapshots"]:
        if row["name"] == name:
            return (
                f"The state of {format_time(row['time_ms'])} is lost, with up to "
                f"{format_bytes(listing['retained_bytes'])} of past objects. {question}"
            )
    return None


def _changes(
    api: SnapshotApi, old: str, new: str | None, prefix: str | None
) -> Iterator[JsonObject]:
    count = 0
    with LiveLine() as line:
        for page in api.pages("diff", {"from": old, "to": new, "prefix": prefix}):
            yield from page["changes"]
            count += len(page["changes"])
            line.show(f"found {count:,} difference(s)")


def _table(listing: JsonObject) -> list[str]:
    rows = [
        (row["name"], format_time(row["time_ms"]), row["creator"] or "-", f"s3://{row['alias']}/")
        for row in listing["snapshots"]
    ]
    return columns([("name", "state of", "creator", "read at"), *rows]) if rows else []


def releases(listing: JsonObject | None, state: str) -> list[str]:
    """Return the names of the website's former pins whose ``release`` is ``state``."""
    rows = listing["snapshots"] if listing else ()
    return [row["name"] for row in rows if row.get("release") == state]


def _website_facts(listing: JsonObject) -> Iterator[tuple[str, str]]:
    if pin := listing.get("website_pin"):
        yield "website", f"pinned to {pin}"
    for name in releases(listing, "kept"):
        yield "website", f"disabled, and returns to {name} when it is enabled"
    if earlier := [name for name in releases(listing, "earlier") if name != pin]:
        yield "earlier releases", ", ".join(earlier)


def _retained(size_bytes: int) -> str:
    if not size_bytes:
        return format_bytes(0)
    return (
        f"{format_bytes(size_bytes)} by snapshots and history "
        "(logical size, including bytes that current objects share)"
    )


def _window(window: JsonObject | None) -> str:
    if window is None:
        return "off"
    oldest = format_time(window["since_ms"] + 999)  # The first whole second that --at accepts.
    return f"keeps every state for {format_duration(window['keep_s'])}, now back to {oldest}"


def _schedule(plan: JsonObject | None) -> str:
    return f"every {format_duration(plan['every_s'])}, keeps {plan['keep']:,}" if plan else "off"


def _under(prefix: str | None) -> str:
    return f" under {prefix!r}" if prefix else ""
