"""`sos bucket`: shows, creates, deletes and configures the buckets of every account."""

from __future__ import annotations

import json

import click
import msgspec
from rich.console import Console

from sos.admin.client import for_terminal
from sos.admin.messages import JsonObject
from sos.base.bucket_names import check_bucket_name
from sos.base.durations import format_duration
from sos.base.errors import SosError
from sos.base.units import format_bytes
from sos.cli.buckets import losses
from sos.cli.buckets.retention import expiry, versioning
from sos.cli.buckets.snapshot import fork, history
from sos.cli.confirmation import confirm, yes_option
from sos.cli.credentials import data_option, list_as_root, request_as_root
from sos.cli.options import TRIMMED, Function, fail
from sos.cli.progress import LiveLine
from sos.cli.quantities import COUNT_LIMIT, DURATION_S, SIZE_LIMIT
from sos.cli.target.flags import admin_option
from sos.cli.verbs import Verbs
from sos.cluster.health.mirror_types import RemoteMirror
from sos.net.address import Address

_UNFINISHED = "what was deleted so far is gone; run the command again to finish"
_ENCRYPTION = {
    None: "no default",
    "bucket": "SSE-S3 by default",
    "cluster": "SSE-S3 by the cluster-wide default",
}


def _common_options(function: Function) -> Function:
    as_json = click.option("--json", "as_json", is_flag=True, help="Print JSON.")
    return admin_option(data_option(as_json(function)))


def _check_name(context: click.Context, parameter: click.Parameter, name: str) -> str:
    try:
        check_bucket_name(name)
    except ValueError as error:
        raise click.UsageError(str(error)) from error
    return name


_name_argument = click.argument("name", type=TRIMMED, callback=_check_name)


@click.group(cls=Verbs)
def bucket() -> None:
    """Show, create, delete and configure the buckets of every account."""


bucket.add_command(fork)
bucket.add_command(history)
bucket.add_command(versioning)
bucket.add_command(expiry)


@bucket.command("list")
@_common_options
def list_buckets(admin: Address, data: str | None, as_json: bool) -> None:
    """Show every bucket with its usage."""
    rows = list_as_root(admin, data, "buckets", by="name")
    if as_json:
        click.echo(json.dumps(rows, indent=2))
        return
    if not rows:
        click.echo("no buckets: `sos bucket create NAME` makes one")
        return
    heading = ("name", "account", "objects", "size", "versions", "uploads", "access", "quota")
    lines = [heading, *map(_cells, rows)]
    # A rich table would truncate names to the terminal's width.
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    for line in lines:
        click.echo("  ".join(map(str.ljust, line, widths)).rstrip())


def _cells(row: JsonObject) -> tuple[str, ...]:
    return (
        row["name"],
        row["account"],
        f"{row['objects']:,}",
        format_bytes(row["bytes"]),
        f"{row['versions']:,}",
        f"{row['uploads']:,}",
        "public" if row["is_public"] else "private",
        _quota(row),
    )


@bucket.command()
@_common_options
@_name_argument
def show(admin: Address, data: str | None, as_json: bool, name: str) -> None:
    """Show the usage and the settings of the bucket NAME."""
    row = _read(admin, data, "info", name)
    counting = ", still counting" if row["is_counting"] else ""
    facts = {
        "bucket": row["name"],
        "account": row["account"],
        "created": row["created"],
        "objects": f"{row['objects']:,}",
        "size": f"{format_bytes(row['bytes'])}, including old versions",
        "versions": f"{row['versions']:,} old versions and delete markers",
        "uploads": f"{row['uploads']:,} unfinished, {format_bytes(row['upload_bytes'])}{counting}",
        "quota": _quota(row),
        "versioning": "off" if row["versioning"] == "never" else row["versioning"],
        "object lock": "on" if row["has_object_lock"] else "off",
        "encryption": _ENCRYPTION[row.get("default_encryption")],
        "erasure": _erasure(row),
        "access": _access(row),
        "change feed": _feed(row.get("changes", {})),
        "snapshots": _snapshots(row),
    }
    if row.get("is_mirror"):
        facts["mirror"] = "read-only; `sos mirror list` shows its source and lag"
    if remote := msgspec.convert(row.get("mirrored_by", []), list[RemoteMirror]):
        facts["mirrored by"] = "; ".join(one.describe() for one in remote)
    _print(row, as_json, "\n".join(f"{label:12} {fact}" for label, fact in facts.items()))


@bucket.command()
@_common_options
@click.option("--account", type=TRIMMED, help="The bucket's owner (default: the root account).")
@_name_argument
def create(admin: Address, data: str | None, as_json: bool, account: str | None, name: str) -> None:
    """Create the bucket NAME."""
    if account == "":
        raise click.UsageError("--account is empty: leave it out for the root account")
    body = {"name": name} if account is None else {"name": name, "account": account}
    row = request_as_root(admin, data, "POST", "/buckets", body)
    _print(row, as_json, f"created {name} in the account {row['account']}")


@bucket.command()
@_common_options
@click.option("--force", is_flag=True, help="Also delete all objects, versions and snapshots.")
@_name_argument
@yes_option
def delete(admin: Address, data: str | None, as_json: bool, force: bool, name: str) -> None:
    """Delete the bucket NAME and its unfinished uploads.

    A bucket with a locked version is never deleted, also not with --force.
    """
    confirm(lambda: losses.deleted_bucket(_read(admin, data, "info", name)))
    body: JsonObject = {"name": name, "force": force}
    progress: JsonObject = {}
    try:
        with LiveLine(Console(stderr=True)) as line:
            while progress.get("state") != "deleted":
                progress = request_as_root(admin, data, "POST", "/buckets/delete", body)
                body["position"] = progress["position"]
                line.show(_deletion_state(progress))
    except KeyboardInterrupt:
        fail(f"interrupted: {_UNFINISHED}", 130)
    except SosError as error:
        if progress.get("state") != "deleting":
            raise
        fail(f"{error} ({_UNFINISHED})")
    count = progress["position"]["deleted"]
    contents = f" with {count:,} object version(s)" if count else ""
    _print({"name": name, "deleted_versions": count}, as_json, f"deleted {name}{contents}")


def _deletion_state(progress: JsonObject) -> str:
    position = progress["position"]
    if progress["state"] == "checking":
        return f"looking for locked versions: {position['checked']:,} of {progress['left']:,}"
    return f"deleted {position['deleted']:,} versions, about {progress['left']:,} left"


@bucket.command()
@_common_options
@click.option("--prefix", help="Only keys that start with this text. It has no wildcards.")
@_name_argument
def public(admin: Address, data: str | None, as_json: bool, prefix: str | None, name: str) -> None:
    """Let everyone download the objects in NAME. Listing and writing still need a key.

    Each call adds to the earlier ones. Other policy statements are preserved.
    """
    if prefix == "":  # An unset shell variable must not publish the whole bucket.
        raise click.UsageError("--prefix is empty: leave it out to publish the whole bucket")
    body = {"name": name, "prefix": prefix or ""}
    row = request_as_root(admin, data, "POST", "/buckets/public", body)
    _print(row, as_json, f"{name} is {_access(row)}")


@bucket.command()
@_common_options
@_name_argument
def private(admin: Address, data: str | None, as_json: bool, name: str) -> None:
    """Undo `sos bucket public` for NAME. Other policy statements are preserved.

    The exit code is 1 if another statement or the bucket's ACL still makes the bucket public.
    """
    row = request_as_root(admin, data, "POST", "/buckets/private", {"name": name})
    if as_json or not row["is_public"]:
        _print(row, as_json, f"{name} is private")
    if row["allows_public_acls"]:
        click.echo(
            f"sos: note: an object in {name} with a public ACL of its own stays readable; "
            "PutPublicAccessBlock with IgnorePublicAcls ends that",
            err=True,
        )
    if row["is_public"]:
        grants = for_terminal(", ".join(row["public_grants"]))
        fail(
            f"{name} is still public through {grants}, which `sos bucket public` did not add: "
            "change that with PutBucketPolicy or PutBucketAcl"
        )


@bucket.command("allow-namesakes")
@_common_options
@_name_argument
def allow_namesakes(admin: Address, data: str | None, as_json: bool, name: str) -> None:
    """Confirm the grants of a policy that came from another cluster.

    The existing users, roles and accounts of this cluster get the Allows, and the exemptions from
    Denies, that the policy of NAME has for those of the same name.
    """
    reply = request_as_root(admin, data, "POST", "/buckets/allow-namesakes", {"name": name})
    lines = [f"allowed: {each}" for each in reply["allowed"]]
    lines += [f"no namesake: {each}" for each in reply["missing"]]
    text = "\n".join(map(for_terminal, lines))
    _print(reply, as_json, text or f"the policy of {name} has nothing to confirm")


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
    """Set or show the quota of NAME. A limit that is not given stays as it is."""
    limits = {"bytes": size_bytes, "objects": objects}
    given = {field: limit for field, limit in limits.items() if limit is not None}
    if clear and given:
        raise click.UsageError("--disable contradicts --bytes and --objects: give one or the other")
    route = ("POST", "/buckets/quota") if clear or given else ("GET", "/buckets/info")
    row = request_as_root(admin, data, *route, {"name": name, **(limits if clear else given)})
    _print(row, as_json, f"quota of {name}: {_quota(row)}")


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
        body = {"name": name, "enabled": setting == "enable"}
        with LiveLine(Console(stderr=True)) as line:
            while request_as_root(admin, data, "POST", "/buckets/erasure", body)["state"] != "done":
                body["resume"] = True
                line.show("applying the setting to the existing blobs")
    row = _read(admin, data, "info", name)
    _print(row, as_json, f"erasure coding of {name}: {_erasure(row)}")


def _erasure(row: JsonObject) -> str:
    if row.get("allows_erasure", True):
        return "follows the cluster's setting (`sos cluster show`)"
    return "off, except for blobs that were already encoded"


@bucket.group()
def changes() -> None:
    """Enable, disable and show the change feed of a bucket."""


@changes.command()
@_common_options
@click.option(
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
        confirm(lambda: losses.shorter_feed(name, _read(admin, data, "changes", name), keep_s))
    body = {"name": name, "keep_s": keep_s}
    feed = request_as_root(admin, data, "POST", "/buckets/changes/enable", body)
    _print(feed, as_json, f"change feed of {name}: {_feed(feed)}")


@changes.command()
@_common_options
@_name_argument
@yes_option
def disable(admin: Address, data: str | None, as_json: bool, name: str) -> None:
    """Disable the change feed of NAME.

    Its events are deleted and its cursors expire, unless notifications or listeners need them.
    """
    confirm(lambda: losses.shorter_feed(name, _read(admin, data, "changes", name), 0))
    feed = request_as_root(admin, data, "POST", "/buckets/changes/disable", {"name": name})
    _print(feed, as_json, f"change feed of {name}: {_feed(feed)}")


@changes.command("show")
@_common_options
@_name_argument
def show_changes(admin: Address, data: str | None, as_json: bool, name: str) -> None:
    """Show whether NAME records its changes, and which events it keeps."""
    feed = _read(admin, data, "changes", name)
    lines = [f"change feed of {name}: {_feed(feed)}"]
    if feed["oldest_event"] is not None:
        lines.append(f"events from {feed['oldest_event']} to {feed['newest_event']}")
    elif feed["keep_s"] is not None:
        lines.append("no events are kept at present")
    _print(feed, as_json, "\n".join(lines))


def _feed(feed: JsonObject) -> str:
    """Describe a change feed. A node of an older release reports none."""
    if not feed.get("keep_s"):
        return "disabled"
    state = "enabled" if feed["is_enabled"] else "disabled"
    if readers := [each for each in ("notifications", "listeners") if feed[f"has_{each}"]]:
        state += f", recording for {' and '.join(readers)}"
    return f"{state}, keeps events for {format_duration(feed['keep_s'])}"


def _snapshots(row: JsonObject) -> str:
    """Describe a bucket's history. A node of an older release reports none."""
    text = f"{row.get('snapshots', 0):,}, {format_bytes(row.get('retained_bytes', 0))} retained"
    keep_s = row.get("history_keep_s")
    return f"{text}, keeps every state for {format_duration(keep_s)}" if keep_s else text


def _quota(row: JsonObject) -> str:
    """Describe each limit together with the usage that counts toward it."""
    size_bytes, objects = row["quota"]["bytes"], row["quota"]["objects"]
    limits = []
    if size_bytes is not None:
        limits.append(
            f"{format_bytes(row['bytes'] + row['upload_bytes'])} of {format_bytes(size_bytes)}"
        )
    if objects is not None:
        limits.append(f"{row['objects'] + row['versions']:,} of {objects:,} objects")
    return ", ".join(limits) or "none"


def _access(row: JsonObject) -> str:
    if not row["is_public"]:
        return "private"
    text = f"public through {', '.join(row['public_grants'])}"
    if prefixes := row["public_prefixes"]:
        keys = f"keys that start with {' or '.join(map(repr, prefixes))}"
        text += f": everyone can read {'all objects' if '' in prefixes else keys}"
    return for_terminal(text)


def _read(admin: Address, data: str | None, topic: str, name: str) -> JsonObject:
    return request_as_root(admin, data, "GET", f"/buckets/{topic}", {"name": name})


def _print(document: JsonObject, as_json: bool, text: str) -> None:
    click.echo(json.dumps(document, indent=2) if as_json else text)
