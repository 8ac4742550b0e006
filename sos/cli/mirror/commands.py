"""The subcommands of `sos mirror`. See docs/operating/mirror.md."""

import functools
import json
import re
from collections.abc import Callable, Iterable
from copy import replace
from typing import Any, Final

import click
from msgspec import structs
from msgspec.structs import asdict

from sos.admin.client import AdminRefused, decode, for_terminal
from sos.admin.operations.mirrors import (
    ADD_MIRROR,
    PAUSE_MIRROR,
    PROMOTE_MIRROR,
    REMOVE_MIRROR,
    RESUME_MIRROR,
    SET_SOURCE,
    Connection,
    MirrorAccess,
    MirrorReply,
    MirrorRow,
    NewMirror,
    Promotion,
    Selection,
)
from sos.base.text.durations import approximate_duration
from sos.base.text.text_input import trim
from sos.base.text.times import format_time
from sos.base.text.units import format_bytes
from sos.cli.buckets.arguments import Bucket
from sos.cli.completion.kinds import Names
from sos.cli.confirmation import confirm
from sos.cli.credentials import (
    data_option,
    from_environment,
    has_root_secret,
    own_signer,
)
from sos.cli.mirror.client import MirrorClient, describe
from sos.cli.mirror.skipped import fail_if_strict_and_skipped, warn_of_skipped
from sos.cli.mirror.verification import verify_mirror
from sos.cli.options import TRIMMED, fail, warn
from sos.cli.protection import namesakes_option, report_differences, strict_option
from sos.cli.quantities import DURATION_S, SIZE_LIMIT
from sos.cli.repetition import one_value_option
from sos.cli.replies import checked
from sos.cli.target.flags import admin_option
from sos.cli.text import TEXT_FILE, columns, read_secret, read_text
from sos.cli.verbs import Verbs
from sos.net.address import Address
from sos.shared.differences import ProtectionDifference
from sos.shared.mirrors import ALL_BUCKETS, CA_CHARS_MAX
from sos.status.mirror_types import RemoteMirror

_REFRESH_S_MAX: Final = 10
_json_option = click.option("--json", "as_json", is_flag=True, help="Print JSON.")
_yes_option = click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
_access_key_option = click.option(
    "--access-key", metavar="ID", type=TRIMMED, help="A key of the source."
)
_secret_option = click.option(
    "--secret-key-file",
    metavar="FILE",
    type=TEXT_FILE,
    help="The file with the secret of --access-key, or - for standard input.",
)
_access_option = one_value_option(
    "--access",
    type=click.Choice(["source", "own"]),
    help="With source, as for a new mirror, the source's Denies apply, and the bucket's earlier "
    "grants are set aside. With own, only the bucket's own settings apply.",
)


def _on_mirrors(
    all_help: str = "Every mirror of this cluster.", *, creates: bool = False
) -> Callable[[Callable[..., None]], Callable[..., None]]:
    """Add BUCKET, ``--all`` and the shared options, and pass a ``MirrorClient``."""
    names = Names.BUCKETS_TO_ADOPT if creates else Names.MIRRORS

    def decorate(function: Callable[..., None]) -> Callable[..., None]:
        @click.argument("bucket", type=Bucket(names), required=False)
        @click.option("--all", "is_all", is_flag=True, help=all_help)
        @admin_option
        @data_option
        @_json_option
        @functools.wraps(function)
        def command(
            bucket: str | None, is_all: bool, admin: Address, data: str | None, **flags: object
        ) -> None:
            if is_all == (bucket is not None):
                raise click.UsageError("give either BUCKET or --all")
            if flags.pop("as_json") and flags.get("yes") is False and not flags.get("dry_run"):
                raise click.UsageError("--json needs --yes")
            client = MirrorClient(admin, data, bucket or ALL_BUCKETS)
            if is_all and not creates and not client.rows():
                fail("this cluster has no mirrors: give --admin or --data of the second cluster")
            flags.pop("strict", None)  # ``_report`` reads it.
            function(client, **flags)
            fail_if_strict_and_skipped()

        return command

    return decorate


def _link_options[Function: Callable[..., Any]](function: Function) -> Function:
    ca_help = "Trust these PEM certificates for the source, instead of the system's."
    rate_help = "Receive at most this much per second, such as 50MiB. 0 means no limit."
    function = click.option("--bandwidth", type=SIZE_LIMIT, help=rate_help)(function)
    return click.option("--ca-file", metavar="FILE", type=TEXT_FILE, help=ca_help)(function)


@click.group(cls=Verbs)
def mirror() -> None:
    """Mirror another cluster's buckets, and fail over.

    Run these commands against the cluster that holds the copies.
    """


@mirror.command()
@_on_mirrors("Every bucket that the key may mirror, including future ones.", creates=True)
@click.option(
    "--from", "url", metavar="URL", type=TRIMMED, required=True, help="The source's S3 endpoint."
)
@click.option(
    "--adopt",
    is_flag=True,
    help="Turn an existing bucket into the mirror. A snapshot keeps its objects.",
)
@click.option(
    "--force", is_flag=True, help="Adopt even if the source's bucket is empty or is a mirror."
)
@_access_key_option
@_secret_option
@_link_options
@_access_option
@strict_option
def create(
    client: MirrorClient,
    url: str,
    adopt: bool,
    force: bool,
    access_key: str | None,
    secret_key_file: str | None,
    ca_file: str | None,
    bandwidth: int | None,
    access: MirrorAccess | None,
) -> None:
    """Create BUCKET as a read-only mirror of the source's bucket with the same name.

    The source's key comes from --access-key, or from AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
    """
    ca = _read_ca(ca_file)
    access_key, secret = _source_key(client, access_key, secret_key_file)
    new = NewMirror(
        client.bucket,
        url,
        access_key,
        secret_key=secret,
        ca=ca,
        bandwidth_bytes_per_s=bandwidth,
        access=access,
        adopt=adopt,
        force=force,
    )
    result = client.request(ADD_MIRROR, new)
    client.await_settings({row["id"] for row in result["mirrors"]})
    try:
        _add_differences(result["mirrors"], client.protection("add"))
    except AdminRefused as error:  # A Deny of the source can bind an administrator from now on.
        fail(f"added the mirror, but cannot compare its settings and access: {error}")
    warn_of_skipped(result["mirrors"])
    _warn_of_root_key(client, result)
    for name in result["chained"]:
        warn(f"the source's {name} is itself a mirror, and its own lag is not reported here")
    lines = []
    for row in result["mirrors"]:
        lines.append(f"added the {describe(row)}")
        if snapshot := row["adopted_snapshot"]:
            lines.append(f"the snapshot {snapshot} keeps the old objects of {row['bucket']}")
    if [row["bucket"] for row in result["mirrors"]] == [ALL_BUCKETS]:
        warn("the source has no further bucket yet that this key may mirror")
    _report(result, lines)


@mirror.command("set")
@_on_mirrors("The mirrors of `sos mirror create --all`, including future ones.")
@click.option("--from", "url", metavar="URL", type=TRIMMED, help="A new URL of the same source.")
@click.option("--new-key", is_flag=True, help="Use AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.")
@_access_key_option
@_secret_option
@_link_options
@_access_option
def set_source(
    client: MirrorClient,
    url: str | None,
    new_key: bool,
    access_key: str | None,
    secret_key_file: str | None,
    ca_file: str | None,
    bandwidth: int | None,
    access: MirrorAccess | None,
) -> None:
    """Change a mirror's access, or how it reaches its source. The mirror continues where it was."""
    ca = _read_ca(ca_file)
    change = Connection(client.bucket, url, ca=ca, bandwidth_bytes_per_s=bandwidth, access=access)
    if new_key or access_key is not None or secret_key_file is not None:
        access_key, secret = _source_key(client, access_key, secret_key_file)
        change = structs.replace(change, access_key=access_key, secret_key=secret)
    if change == Connection(client.bucket):
        raise click.UsageError("give --from, --new-key, --ca-file, --bandwidth or --access")
    result = client.request(SET_SOURCE, change)
    _warn_of_root_key(client, result)
    _report(result)


@mirror.command("list")
@admin_option
@data_option
@_json_option
def list_mirrors(admin: Address, data: str | None, as_json: bool) -> None:
    """Show every mirror, the source time that it has reached, and its lag.

    A source also shows who mirrors its buckets. `sos bucket list --json` has that as JSON.
    """
    listing = MirrorClient(admin, data, ALL_BUCKETS).listing()
    rows = listing["mirrors"]
    remote = decode(listing.get("mirrored_by", []), list[RemoteMirror])
    heads = ("bucket", "source", "state", "reached", "lag", "staged", "limit", "error")
    if as_json:
        click.echo(json.dumps(rows, indent=2))
    elif rows or remote:
        table = columns([heads, *map(_cells, rows)]) if rows else []
        click.echo("\n".join([*table, *(follower.describe() for follower in remote)]))
    else:
        click.echo("There are no mirrors. `sos mirror create BUCKET --from URL` creates one.")
    warn_of_skipped(rows)


@mirror.command()
@_on_mirrors()
def pause(client: MirrorClient) -> None:
    """Stop following the source. The bucket stays read-only."""
    _report(client.request(PAUSE_MIRROR, Selection(client.bucket)))


@mirror.command()
@_on_mirrors()
def resume(client: MirrorClient) -> None:
    """Continue a paused mirror, or retry one that has stopped."""
    # The state says nothing until the source has been asked.
    result = client.request(RESUME_MIRROR, Selection(client.bucket))
    lines = [f"resumed the mirror of {row['bucket']}" for row in result["mirrors"]]
    _report(result, [*lines, "`sos mirror wait` shows whether the source can be followed"])


@mirror.command()
@_on_mirrors()
@click.option("--timeout", "timeout_s", type=DURATION_S, help="Fail after this long, such as 10m.")
def wait(client: MirrorClient, timeout_s: int | None) -> None:
    """Wait until the mirror has every write that the source acknowledged before this command.

    The command fails if the mirror is paused or has stopped.
    """
    rows = client.catch_up(timeout_s)
    _report({"mirrors": rows})
    warn_of_skipped(client.rows())
    if behind := [row["bucket"] for row in rows if not row["caught_up"]]:
        fail(f"not caught up with the source: {', '.join(behind)}")
    if any(row["bucket"] == ALL_BUCKETS for row in rows):
        fail("the source has buckets without a mirror")


@mirror.command()
@_on_mirrors()
@click.option("--deep", is_flag=True, help="Also read every byte of the copy from its disks.")
@click.option(
    "--timeout",
    "timeout_s",
    type=DURATION_S,
    default="5m",
    help="How long to wait for the mirror before a difference counts. [default: 5m]",
)
@strict_option
def verify(client: MirrorClient, deep: bool, timeout_s: int) -> None:
    """Compare every current object on both sides, and fail if any differs.

    Each cluster lists its own bucket, so the result does not depend on what the mirror believes it
    has copied. The source may be in use. No object crosses the link.

    It also lists where the mirror is more open, and what a promotion would not carry.
    """
    rows = client.rows()
    warn_of_skipped(rows)
    names = [row["bucket"] for row in rows if row["bucket"] != ALL_BUCKETS]
    if not names:
        fail("nothing was compared, because no bucket is mirrored yet")
    reports = [verify_mirror(replace(client, bucket=name), deep, timeout_s) for name in names]
    lines = [line for report in reports for line in report.lines()]
    if not any(report.error or report.behind for report in reports):
        client.catch_up(min(timeout_s, _REFRESH_S_MAX))  # For the source's present settings.
    verified = [checked(asdict(report), MirrorRow) for report in reports]
    _add_differences(verified, client.protection())
    if changing := sum(report.changing for report in reports):
        warn(f"{changing:,} key(s) were not verified: stop their writers, and verify again")
    failures = []
    if failed := [report.bucket for report in reports if report.different or report.error]:
        failures.append(f"verification failed for {', '.join(failed)}")
    if search := next((row for row in rows if row["bucket"] == ALL_BUCKETS and row["error"]), None):
        failures.append(f"the source may have buckets that were not compared: {search['error']}")
    _report({"mirrors": verified}, lines, failures)


@mirror.command()
@_on_mirrors()
@_yes_option
@click.option(
    "--timeout",
    "timeout_s",
    type=DURATION_S,
    default="10s",
    help="How long to wait for the source's last writes. [default: 10s]",
)
@click.option("--dry-run", is_flag=True, help="Only list what would change, and what is missing.")
@namesakes_option
@strict_option
def promote(
    client: MirrorClient, yes: bool, timeout_s: int, dry_run: bool, allow_namesakes: bool
) -> None:
    """Make a mirror writable, and put the source's settings, rules and locks into effect.

    The source may be up or gone. It is not made read-only, so stop its writers first.
    If the source answers, its present rights are compared, even if the mirror is paused.
    """
    rows = client.catch_up(timeout_s)
    warn_of_skipped(client.rows())
    if rows and rows[0]["bucket"] == ALL_BUCKETS:
        warn(f"the source may have buckets without a mirror ({describe(rows.pop(0))})")
    if not allow_namesakes:
        for row in rows:
            for warning in row["promotion_warnings"]:
                warn(warning)
    if dry_run:
        lines = _preview_promotion(client, rows, allow_namesakes)
        incomplete = [row["bucket"] for row in rows if row["reached_ms"] is None]
        refused = dict.fromkeys(incomplete, "there is nothing to promote yet")
        _report({"mirrors": rows, "refused": refused}, [*lines, "This dry run changed nothing."])
        return
    if any(row["caught_up"] for row in rows):
        warn("the source is up and stays writable, but its later writes will not be mirrored")
    if not yes:
        click.echo("\n".join(map(for_terminal, _preview_promotion(client, rows, allow_namesakes))))
        if any(row["staged_objects"] and not (row["caught_up"] or row["error"]) for row in rows):
            click.echo("A promotion discards the unfinished round. `sos mirror wait` waits for it.")
        report_differences(_differences(rows))
        confirm("Stop mirroring, and make each complete copy writable?", is_required=True)
    complete = {row["id"] for row in rows if row["caught_up"]}
    result = client.end(PROMOTE_MIRROR, Promotion(client.bucket, allow_namesakes))
    promoted = [row for row in result["mirrors"] if row["bucket"] != ALL_BUCKETS]
    for row in promoted:
        row["caught_up"] = row["id"] in complete
    _report(
        result,
        _with_changes(promoted, lambda row: f"promoted {row['bucket']}: it {_possible_loss(row)}"),
    )


@mirror.command()
@_on_mirrors()
@_yes_option
@strict_option
def delete(client: MirrorClient, yes: bool) -> None:
    """End a mirror. Its bucket stays, and becomes writable without the source's settings.

    The Denies that applied to the mirror become the bucket's policy.
    """
    rows = client.rows()
    if not yes:
        click.echo("\n".join(map(describe, rows)))
        report_differences(_differences(client.protection("remove")))
        confirm(
            "Stop mirroring, and keep the objects without the source's settings and locks?",
            is_required=True,
        )
    result = client.end(REMOVE_MIRROR, Selection(client.bucket))
    _report(
        result,
        _with_changes(result["mirrors"], lambda row: f"removed the mirror of {row['bucket']}"),
    )


def _add_differences(rows: list[MirrorRow], previews: list[MirrorRow]) -> None:
    by_bucket = {preview["bucket"]: preview for preview in previews}
    for row in rows:
        preview = by_bucket.get(row["bucket"], {})
        row["protection_differences"] = preview.get("protection_differences", [])
        row["changes"] = preview.get("changes", [])
        if "rights_age_s" in preview:
            row["rights_age_s"] = preview["rights_age_s"]


def _preview_promotion(
    client: MirrorClient, rows: list[MirrorRow], allow_namesakes: bool
) -> Iterable[str]:
    """Add the planned differences and changes to ``rows``, and return the lines to show."""
    _add_differences(rows, client.protection("promote", allow_namesakes=allow_namesakes))
    return _with_changes(rows, lambda row: f"{row['bucket']} {_possible_loss(row)}")


def _differences(rows: list[MirrorRow]) -> list[ProtectionDifference]:
    found = (difference for row in rows for difference in row.get("protection_differences", ()))
    return [*map(ProtectionDifference.from_json, found)]


def _with_changes(rows: list[MirrorRow], headline: Callable[[MirrorRow], str]) -> Iterable[str]:
    for row in rows:
        yield headline(row)
        yield from (f"  change: {change}" for change in row["changes"])


def _read_ca(ca_file: str | None) -> str | None:
    ca = None if ca_file is None else read_text("--ca-file", ca_file)
    if ca and len(ca) > CA_CHARS_MAX:
        fail(f"--ca-file exceeds {CA_CHARS_MAX:,} characters: give only the source's authority", 2)
    return ca


def _source_key(client: MirrorClient, access_key: str | None, path: str | None) -> tuple[str, str]:
    if access_key is None and path is None:
        access_key, secret = _source_key_in_variables(client)
    elif access_key is None or path is None:
        raise click.UsageError("give both --access-key and --secret-key-file")
    else:
        secret = read_secret("--secret-key-file", path, "secret key")
    if not re.fullmatch("[!-~]{1,128}", access_key) or not secret.isprintable():
        fail("an access key has up to 128 visible ASCII characters, and a secret is one line", 2)
    return access_key, secret


def _source_key_in_variables(client: MirrorClient) -> tuple[str, str]:
    if own_signer() and not has_root_secret(client.data):
        fail(
            "this needs a key of each cluster: give --data DIR or SOS_ROOT_SECRET_KEY for this "
            "one. Or keep your own key in the AWS variables, and give the source's with "
            "--access-key and --secret-key-file",
            2,
        )
    access_key = trim(from_environment("AWS_ACCESS_KEY_ID"))
    secret = trim(from_environment("AWS_SECRET_ACCESS_KEY"))
    if not access_key or not secret:
        fail("set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY to a key of the source", 2)
    if from_environment("AWS_SESSION_TOKEN"):
        fail("a mirror needs a permanent key, but AWS_SESSION_TOKEN is set", 2)
    return access_key, secret


def _warn_of_root_key(client: MirrorClient, result: MirrorReply) -> None:
    if result.get("uses_root_key"):
        chosen = "--all" if client.bucket == ALL_BUCKETS else client.bucket
        warn(
            "this cluster now stores the source's root key, so whoever controls it can destroy "
            "both copies. At the source, run `sos user create mirror --policy SOSMirrorAccess`. "
            "With its key in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, run "
            f"`sos mirror set {chosen} --new-key` here"
        )


def _report(
    result: MirrorReply, lines: Iterable[str] | None = None, failures: Iterable[str] = ()
) -> None:
    """Print the mirrors of a result. Then fail for ``failures``, refusals or ``--strict``."""
    flags = click.get_current_context().params
    if flags["as_json"]:
        click.echo(json.dumps(result["mirrors"], indent=2))
    else:
        for line in map(describe, result["mirrors"]) if lines is None else lines:
            click.echo(for_terminal(line))
    refused = result.get("refused", {})
    reasons = [*failures, *(f"{bucket}: {reason}" for bucket, reason in refused.items())]
    differences = _differences(result["mirrors"])
    is_avoidable = not all(difference.is_usual_for_mirror for difference in differences)
    is_strict = bool(flags.get("strict")) and is_avoidable and not reasons
    report_differences(differences, strict=is_strict, as_json=flags["as_json"])
    if reasons:
        fail("; ".join(reasons))


def _possible_loss(row: MirrorRow) -> str:
    if row["reached_ms"] is None:
        return "has no complete copy"
    if row["caught_up"]:
        return "has every write that the source acknowledged before this command"
    since = format_time(row["reached_ms"])
    lag = approximate_duration(row["lag_s"] or 0)
    cause = row["error"] or ("paused" if row["state"] == "paused" else "not caught up in time")
    return f"may lack the source's writes of the last {lag}, after {since} ({cause})"


def _cells(row: MirrorRow) -> tuple[str, ...]:
    limit = row["bandwidth_bytes_per_s"]
    return (
        row["bucket"],
        row["source"],
        row["state"],
        "-" if row["reached_ms"] is None else format_time(row["reached_ms"]),
        "-" if row["lag_s"] is None else approximate_duration(row["lag_s"]),
        format_bytes(row["staged_bytes"]) if row["staged_objects"] else "-",
        f"{format_bytes(limit)}/s" if limit else "-",
        row["error"] or "-",
    )
