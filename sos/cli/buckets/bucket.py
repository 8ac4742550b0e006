"""`sos bucket`: shows, creates, deletes and configures the buckets of every account."""

import json
from collections.abc import Callable
from copy import replace
from typing import Any

import click

from sos.admin.bucket_text import describe_erasure, describe_feed, describe_quota
from sos.admin.client import decode, for_terminal
from sos.admin.messages import ROOT_ACCOUNT
from sos.admin.operations.buckets import (
    ALLOW_NAMESAKES,
    CREATE_BUCKET,
    DELETE_BUCKET,
    DESCRIBE_BUCKET,
    DESCRIBE_FEED,
    DISABLE_FEED,
    ENABLE_FEED,
    LIST_BUCKETS,
    MAKE_PRIVATE,
    MAKE_PUBLIC,
    SET_BUCKET_ERASURE,
    SET_QUOTA,
    BucketErasure,
    BucketRow,
    Deletion,
    DeletionProgress,
    ExistingBucket,
    NewBucket,
    NewFeed,
    NewQuota,
    PublicPrefix,
)
from sos.base.errors import SosError
from sos.base.text.durations import describe_duration
from sos.base.text.times import format_iso_time
from sos.base.text.units import format_bytes
from sos.cli.buckets import losses
from sos.cli.buckets.arguments import BUCKET, KEY_TEXT, NEW_BUCKET
from sos.cli.buckets.creation import HISTORY_DEFAULT_S, history_advice, turn_history_on
from sos.cli.buckets.leading_slash import drop_leading_slash
from sos.cli.buckets.overview import overview
from sos.cli.buckets.retention import expiry, versioning
from sos.cli.buckets.snapshot import fork, history
from sos.cli.buckets.website import website
from sos.cli.confirmation import confirm, yes_option
from sos.cli.credentials import data_option
from sos.cli.live_display import LiveLine
from sos.cli.options import TRIMMED, CommandFailed, fail
from sos.cli.quantities import COUNT_LIMIT, DURATION_S, SIZE_LIMIT
from sos.cli.repetition import one_value_option
from sos.cli.replies import ask, list_all, print_reply
from sos.cli.target.flags import admin_option
from sos.cli.text import columns
from sos.cli.verbs import Verbs
from sos.net.address import Address

_HISTORY_DEFAULT = describe_duration(HISTORY_DEFAULT_S)
_UNFINISHED = "what was deleted so far is gone; run the command again to finish"
_DISABLE_ACLS = "disable all ACLs with PutBucketOwnershipControls and BucketOwnerEnforced"


def _common_options[Function: Callable[..., Any]](function: Function) -> Function:
    as_json = click.option("--json", "as_json", is_flag=True, help="Print JSON.")
    return admin_option(data_option(as_json(function)))


_name_argument = click.argument("name", type=BUCKET)


@click.group(cls=Verbs)
def bucket() -> None:
    """Show, create, delete and configure the buckets of every account."""


bucket.add_command(fork)
bucket.add_command(history)
bucket.add_command(versioning)
bucket.add_command(expiry)
bucket.add_command(website)
bucket.add_command(drop_leading_slash)


@bucket.command("list")
@_common_options
def list_buckets(admin: Address, data: str | None, as_json: bool) -> None:
    """Show every bucket with its usage."""
    rows = list_all(admin, data, LIST_BUCKETS, by="name")
    if as_json:
        click.echo(json.dumps(rows, indent=2))
        return
    if not rows:
        click.echo("no buckets: `sos bucket create NAME` makes one")
        return
    heading = ("name", "account", "objects", "size", "versions", "uploads", "access", "quota")
    click.echo("\n".join(columns([heading, *map(_cells, decode(rows, list[BucketRow]))])))


def _cells(row: BucketRow) -> tuple[str, ...]:
    return (
        row.name,
        row.account,
        f"{row.objects:,}",
        format_bytes(row.bytes),
        f"{row.versions:,}",
        f"{row.uploads:,}",
        row.exposure,
        describe_quota(row),
    )


@bucket.command()
@_common_options
@_name_argument
def show(admin: Address, data: str | None, as_json: bool, name: str) -> None:
    """Show the usage and the settings of the bucket NAME, and who has access."""
    document, lines = overview(admin, data, name)
    print_reply(document, as_json, *lines)


@bucket.command()
@_common_options
@one_value_option("--account", type=TRIMMED, help="The bucket's owner (default: the root account).")
@click.option(
    "--history",
    "has_history",
    is_flag=True,
    help=f"Turn history on, so that any delete or overwrite can be undone for {_HISTORY_DEFAULT}.",
)
@one_value_option(
    "--keep", "keep_s", type=DURATION_S, help="Turn history on for another period, such as 30d."
)
@click.argument("name", type=NEW_BUCKET)
def create(
    *,
    admin: Address,
    data: str | None,
    as_json: bool,
    account: str | None,
    has_history: bool,
    keep_s: int | None,
    name: str,
) -> None:
    """Create the bucket NAME. Without history, its deletes and overwrites are permanent.

    If the bucket is created but history cannot be turned on, the exit code is 1.
    """
    body = NewBucket(name, account or ROOT_ACCOUNT)
    if has_history and keep_s is None:
        keep_s = HISTORY_DEFAULT_S
    if keep_s and body.account != ROOT_ACCOUNT:
        advice = history_advice(name, body.account, keep_s)
        raise click.UsageError(f"only the owner can set history: create the bucket, then {advice}")
    row, document = ask(admin, data, CREATE_BUCKET, body)
    created = f"created {name} in the account {row.account}"
    if keep_s is None:
        print_reply(document, as_json, created)
        if not as_json:
            advice = history_advice(name, row.account)
            click.echo(f"sos: history is off, so deletes are permanent: {advice}", err=True)
        return
    try:
        turn_history_on(name, keep_s)
    except (SosError, CommandFailed, KeyboardInterrupt) as error:
        print_reply(document, as_json, created)
        # A request without an answer may have been applied.
        outcome = f"{name} exists, but its history may be off; "
        outcome += history_advice(name, row.account, keep_s)
        if isinstance(error, KeyboardInterrupt):
            fail(f"interrupted: {outcome}", 130)
        fail(f"{outcome}. Cause: {error}")
    document["history_keep_s"] = keep_s
    print_reply(document, as_json, f"{created}, with history for {describe_duration(keep_s)}")


@bucket.command()
@_common_options
@click.option("--force", is_flag=True, help="Also delete all objects, versions and snapshots.")
@_name_argument
@yes_option
def delete(admin: Address, data: str | None, as_json: bool, force: bool, name: str) -> None:
    """Delete the bucket NAME and its unfinished uploads.

    A bucket with a locked version is never deleted, also not with --force. If a version is locked
    during the deletion, the command stops there. With --force, the command asks no question and
    continues until the bucket is empty, so stop its writers first.
    """
    confirm(lambda: losses.deleted_bucket(_read(admin, data, name)[0]))
    body = Deletion(name, force)
    progress: DeletionProgress | None = None
    try:
        with LiveLine() as line:
            while progress is None or progress.state != "deleted":
                answer = ask(admin, data, DELETE_BUCKET, body)
                progress = answer.reply
                body = Deletion(name, force, answer.document["position"])  # With any newer field.
                line.show(_deletion_state(progress))
    except KeyboardInterrupt:
        fail(f"interrupted: {_UNFINISHED}", 130)
    except SosError as error:
        if progress is None or progress.state != "deleting":
            raise
        fail(f"{error} ({_UNFINISHED})")
    count = progress.position.deleted
    contents = f" with {count:,} object version(s)" if count else ""
    print_reply({"name": name, "deleted_versions": count}, as_json, f"deleted {name}{contents}")


def _deletion_state(progress: DeletionProgress) -> str:
    position = progress.position
    if progress.state == "checking":
        return f"looking for locked versions: {position.checked:,} of {progress.left:,}"
    return f"deleted {position.deleted:,} versions, about {progress.left:,} left"


@bucket.command()
@_common_options
@one_value_option(
    "--prefix",
    advice="run the command once for each prefix",
    type=KEY_TEXT,
    help="Only keys that start with this text. It has no wildcards.",
)
@_name_argument
def public(admin: Address, data: str | None, as_json: bool, prefix: str | None, name: str) -> None:
    """Let everyone download the objects in NAME. Listing and writing still need a key.

    Each call adds to the earlier ones. Other policy statements are preserved.
    """
    body = PublicPrefix(name, prefix=prefix or "")
    row, document = ask(admin, data, MAKE_PUBLIC, body)
    print_reply(document, as_json, f"{name} is {_access(row)}")


@bucket.command()
@_common_options
@_name_argument
def private(admin: Address, data: str | None, as_json: bool, name: str) -> None:
    """Undo `sos bucket public` for NAME, and ignore its public ACLs from now on.

    Other policy statements are preserved. The exit code is 1 if the bucket is still open.
    """
    row, document = ask(admin, data, MAKE_PRIVATE, ExistingBucket(name))
    is_open = row.exposure not in ("private", "unchecked")
    if as_json or not is_open:
        print_reply(document, as_json, f"{name} is {_access(row)}")
    if row.exposure == "public":
        grants = for_terminal(", ".join(row.public_grants))
        fail(
            f"{name} is still public through {grants}, which `sos bucket public` did not add: "
            "change that with PutBucketPolicy or PutBucketAcl"
        )
    if row.exposure == "public objects":
        fail(
            f"{name} is still {_access(row)}: `sos bucket show {name}` names one; "
            f"change it with PutObjectAcl, or {_DISABLE_ACLS}"
        )
    if is_open:
        fail(f"{name} is still {_access(row)}: change that with PutBucketPolicy")
    if row.allows_public_acls:  # A node of release 0.9.0 leaves them in effect.
        risk = f"a public ACL would make an object or an unfinished upload in {name} readable"
    elif row.exposure == "unchecked":
        risk = f"an anonymous upload to {name} may still be readable"
    else:
        return
    click.echo(f"sos: note: {risk}; to prevent that, {_DISABLE_ACLS}", err=True)


@bucket.command("allow-namesakes")
@_common_options
@_name_argument
def allow_namesakes(admin: Address, data: str | None, as_json: bool, name: str) -> None:
    """Confirm the grants of a policy that came from another cluster.

    The existing users, roles and accounts of this cluster get the Allows, and the exemptions from
    Denies, that the policy of NAME has for those of the same name.
    """
    reply, document = ask(admin, data, ALLOW_NAMESAKES, ExistingBucket(name))
    lines = [f"allowed: {name}" for name in reply.allowed]
    lines += [f"no namesake: {name}" for name in reply.missing]
    text = "\n".join(map(for_terminal, lines))
    print_reply(document, as_json, text or f"the policy of {name} has nothing to confirm")


@bucket.command()
@_common_options
@click.option(
    "--bytes",
    "size_bytes",
    type=SIZE_LIMIT,
    help="The limit for all versions and uploaded parts, such as 10GB or 1TiB.",
)
@click.option(
    "--objects", type=COUNT_LIMIT, help="The limit for objects, old versions and delete markers."
)
@click.option("--disable", "clear", is_flag=True, help="Remove both limits.")
@_name_argument
def quota(
    admin: Address,
    data: str | None,
    as_json: bool,
    size_bytes: int | None,
    objects: int | None,
    clear: bool,
    name: str,
) -> None:
    """Set or show the quota of NAME. A limit that is not given stays as it is.

    Writes that do not grow the bucket always work, so an overwrite without versioning needs room
    only for the difference in size. A multipart upload whose completion exceeds the object limit
    stays open, and can be completed later.
    """
    limits = {"bytes": size_bytes, "objects": objects}
    given = {field: limit for field, limit in limits.items() if limit is not None}
    if clear and given:
        raise click.UsageError("--disable contradicts --bytes and --objects: give one or the other")
    if clear or given:
        row, document = ask(admin, data, SET_QUOTA, NewQuota(name, **(limits if clear else given)))
    else:
        row, document = ask(admin, data, DESCRIBE_BUCKET, ExistingBucket(name))
    print_reply(document, as_json, f"quota of {name}: {describe_quota(row)}")


@bucket.command()
@_common_options
@_name_argument
@click.argument(
    "setting", type=click.Choice(["enable", "disable"], case_sensitive=False), required=False
)
def erasure(
    admin: Address, data: str | None, as_json: bool, name: str, setting: str | None
) -> None:
    """Set or show whether the blobs of NAME may be erasure-coded.

    With enable, the default, the bucket follows `sos cluster set erasure`. With disable, its blobs
    stay replicated. Blobs that are already encoded stay encoded.
    """
    if setting is not None:
        body = BucketErasure(name, enabled=setting == "enable")
        with LiveLine() as line:
            while ask(admin, data, SET_BUCKET_ERASURE, body).reply.state != "done":
                body = replace(body, resume=True)
                line.show("applying the setting to the existing blobs")
    row, document = _read(admin, data, name)
    print_reply(document, as_json, f"erasure coding of {name}: {describe_erasure(row)}")


@bucket.group()
def changes() -> None:
    """Enable, disable and show the change feed of a bucket."""


@changes.command()
@_common_options
@one_value_option(
    "--keep",
    "keep_s",
    type=DURATION_S,
    help="How long to keep events, such as 12h or 30d (default: unchanged, or 7d).",
)
@_name_argument
@yes_option
def enable(admin: Address, data: str | None, as_json: bool, keep_s: int | None, name: str) -> None:
    """Record every change to the objects of NAME from now on, or change the retention."""
    if keep_s:
        confirm(lambda: losses.shorter_feed(name, _read(admin, data, name)[0].changes, keep_s))
    body = NewFeed(name, keep_s)
    feed, document = ask(admin, data, ENABLE_FEED, body)
    print_reply(document, as_json, f"change feed of {name}: {describe_feed(feed)}")


@changes.command()
@_common_options
@_name_argument
@yes_option
def disable(admin: Address, data: str | None, as_json: bool, name: str) -> None:
    """Disable the change feed of NAME.

    Its events are deleted and its cursors expire, unless notifications or listeners need them.
    """
    confirm(lambda: losses.shorter_feed(name, _read(admin, data, name)[0].changes, 0))
    feed, document = ask(admin, data, DISABLE_FEED, ExistingBucket(name))
    print_reply(document, as_json, f"change feed of {name}: {describe_feed(feed)}")


@changes.command("show")
@_common_options
@_name_argument
def show_changes(admin: Address, data: str | None, as_json: bool, name: str) -> None:
    """Show whether NAME records its changes, and which events it keeps."""
    feed, document = ask(admin, data, DESCRIBE_FEED, ExistingBucket(name))
    lines = [f"change feed of {name}: {describe_feed(feed)}"]
    if feed.oldest_event and feed.newest_event:
        oldest, newest = map(format_iso_time, (feed.oldest_event, feed.newest_event))
        lines.append(f"events from {oldest} to {newest}")
    elif feed.keep_s is not None:
        lines.append("no events are kept at present")
    print_reply(document, as_json, "\n".join(lines))


def _access(row: BucketRow) -> str:
    return for_terminal(row.exposure_text)


def _read(admin: Address, data: str | None, name: str) -> tuple[BucketRow, object]:
    return ask(admin, data, DESCRIBE_BUCKET, ExistingBucket(name))
