"""`sos bucket versioning` and `sos bucket expiry`: what a bucket keeps, and for how long."""

import hashlib
from copy import replace
from typing import Final

import click
from msgspec.structs import asdict

from sos.admin.bucket_text import describe_actions, describe_scope
from sos.cli.buckets.lifecycle_reply import rules_in
from sos.cli.buckets.snapshot import Output, on_bucket, one_prefix_option
from sos.cli.buckets.snapshot_api import SnapshotApi, admin_command_line
from sos.cli.confirmation import confirm, yes_option
from sos.cli.options import fail
from sos.cli.quantities import DAYS
from sos.cli.repetition import one_value_option
from sos.cli.text import columns
from sos.cli.verbs import Verbs
from sos.shared.lifecycle_document import PAUSED_HEADER, render_lifecycle
from sos.shared.lifecycle_rule import LifecycleRule
from sos.shared.xml_text import document, element
from sos.tools.transfer.s3_replies import S3Refused

_VERSIONING: Final = "VersioningConfiguration"


@click.group(cls=Verbs)
def versioning() -> None:
    """Enable, disable and show the versioning of a bucket."""


@versioning.command("show")
@on_bucket
def show_versioning(api: SnapshotApi) -> Output:
    """Show whether BUCKET keeps the old versions of its objects."""
    return _versioning_output(api, _read_versioning(api))


@versioning.command()
@on_bucket
def enable(api: SnapshotApi) -> Output:
    """Keep the old version when an object of BUCKET is overwritten or deleted."""
    set_versioning(api, is_enabled=True)
    return _versioning_output(api, "enabled")


@versioning.command()
@on_bucket
@yes_option
def disable(api: SnapshotApi) -> Output:
    """Suspend the versioning of BUCKET. The versions that were written with it stay."""
    if (state := _read_versioning(api)) != "enabled":
        return _versioning_output(api, state)
    confirm(
        f"A write or delete in {api.bucket} will replace the key's version that was written "
        "without versioning, even if it is an old version by now. Suspend versioning?"
    )
    set_versioning(api, is_enabled=False)
    return _versioning_output(api, "suspended")


def set_versioning(api: SnapshotApi, *, is_enabled: bool) -> None:
    status = element("Status", "Enabled" if is_enabled else "Suspended")
    api.setting("PUT", "versioning", document(_VERSIONING, status))


def _read_versioning(api: SnapshotApi) -> str:
    return (api.setting("GET", "versioning").xml(_VERSIONING).findtext("Status") or "never").lower()


def _versioning_output(api: SnapshotApi, state: str) -> Output:
    line = f"versioning of {api.bucket}: {'off' if state == 'never' else state}"
    return Output({"versioning": state}, [line])


@click.group(cls=Verbs)
def expiry() -> None:
    """Show, set and delete the lifecycle rules of a bucket. `sos lifecycle` pauses them."""


@expiry.command("show")
@on_bucket
def show_expiry(api: SnapshotApi) -> Output:
    """Show every lifecycle rule of BUCKET, also those that other clients have set."""
    return _rules_output(api)


@expiry.command("set")
@on_bucket
@one_prefix_option
@one_value_option("--objects", "days", type=DAYS, help="Delete objects at this age, such as 90d.")
@one_value_option(
    "--old-versions",
    "noncurrent_days",
    type=DAYS,
    help="Delete a version this long after it was overwritten or deleted.",
)
@one_value_option(
    "--uploads", "abort_days", type=DAYS, help="Abort unfinished uploads at this age."
)
@yes_option
def set_expiry(
    api: SnapshotApi,
    prefix: str | None,
    days: int | None,
    noncurrent_days: int | None,
    abort_days: int | None,
) -> Output:
    """Set when the data in BUCKET expires.

    This command keeps one rule for each prefix. Other rules stay, and so does an age that is not
    given. Where rules overlap, the earliest expiry applies.
    """
    if not (days or noncurrent_days or abort_days):
        raise click.UsageError("give --objects, --old-versions or --uploads")
    prefix = prefix or ""
    name = f"sos-{hashlib.sha256(prefix.encode()).hexdigest()[:12]}" if prefix else "sos-expiry"
    rules = _read_rules(api)
    old = rules.get(name, LifecycleRule(name=name, is_enabled=True, prefix=prefix))
    if (old.prefix or "") != prefix or not old.is_enabled:
        fail(f"another client has changed or disabled the rule {name}: delete that rule first")
    new = replace(old, abort_days=abort_days or old.abort_days)
    if days:  # S3 allows only one of these three fields.
        new = replace(new, days=days, date_ms=None, removes_markers=None)
    if noncurrent_days:
        removes_markers = None if new.days or new.date_ms else True
        new = replace(new, noncurrent_days=noncurrent_days, removes_markers=removes_markers)
    if new != old:
        confirm(
            f"For {describe_scope(new)} in {api.bucket}, this deletes {describe_actions(new)}. "
            "Data that is already older can be lost permanently within an hour. Set this expiry?"
        )
        rules = _read_rules(api) | {name: new}  # Rules may have changed during the question.
        _write_rules(api, rules)
    return _rules_output(api)


@expiry.command()
@on_bucket
@click.argument("rule")
@yes_option
def delete(api: SnapshotApi, rule: str) -> Output:
    """Delete the lifecycle rule RULE of BUCKET. No object is deleted."""
    if rule not in _read_rules(api):
        fail(f"{api.bucket} has no rule {rule!r}: `sos bucket expiry show {api.bucket}` lists them")
    confirm(f"Delete the lifecycle rule {rule!r} of {api.bucket}?")
    rules = {name: kept for name, kept in _read_rules(api).items() if name != rule}
    _write_rules(api, rules)
    return _rules_output(api)


def _read_rules(api: SnapshotApi) -> dict[str, LifecycleRule]:
    return _read_lifecycle(api)[0]


def _read_lifecycle(api: SnapshotApi) -> tuple[dict[str, LifecycleRule], str | None]:
    """Return the rules by name, and the scope of their pause."""
    try:
        reply = api.setting("GET", "lifecycle")
    except S3Refused as error:
        if error.code != "NoSuchLifecycleConfiguration":
            raise
        return {}, None
    return rules_in(reply), reply.headers.get(PAUSED_HEADER)


def _write_rules(api: SnapshotApi, rules: dict[str, LifecycleRule]) -> None:
    if rules:
        api.setting("PUT", "lifecycle", render_lifecycle(rules.values()))
    else:
        api.setting("DELETE", "lifecycle")


def _rules_output(api: SnapshotApi) -> Output:
    rules, pause = _read_lifecycle(api)
    documents = [asdict(rule) for rule in rules.values()]
    for fields in documents:
        del fields["form"]
    rows = [(name, describe_scope(rule), describe_actions(rule)) for name, rule in rules.items()]
    table = columns([("rule", "applies to", "deletes"), *rows])
    lines = table if rules else [f"nothing expires in {api.bucket}"]
    if pause:
        command = admin_command_line("lifecycle", "show", api.bucket)
        lines.append(f"nothing expires while rules are paused for the {pause}: see `{command}`")
    return Output({"rules": documents, "lifecycle_paused": pause}, lines)
