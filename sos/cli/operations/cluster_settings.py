"""`sos cluster show` and `sos cluster set`: the replicas, the erasure scheme and their delays."""

from collections.abc import Iterable
from contextlib import suppress
from typing import Final, Literal

import click

from sos.admin.client import for_terminal
from sos.admin.endpoint import AdminEndpoint
from sos.admin.operations.declaration import NoArguments
from sos.admin.operations.members import (
    SET_ERASURE,
    SET_ERASURE_AGE,
    SET_REPAIR_DELAY,
    SET_REPLICAS,
    SHOW_SETTINGS,
    ErasureChange,
    NewErasure,
    NewErasureAge,
    NewRepairDelay,
    NewReplicas,
    Replication,
)
from sos.base.text.durations import format_duration
from sos.base.text.text_input import trim
from sos.base.text.units import format_bytes
from sos.cli.confirmation import confirm, require_terminal
from sos.cli.credentials import data_option
from sos.cli.quantities import UP_TO_A_YEAR_S, parse_count
from sos.cli.replies import ask, print_reply
from sos.cli.target.flags import admin_option
from sos.cli.verbs import Verbs
from sos.shared.redundancy import parse_scheme

_UNCHANGED: Final = "The cluster already had this setting, so nothing was changed."
_DRY_RUN: Final = "This was a dry run, so nothing was changed."

_json_option: Final = click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")


@click.command("show")
@admin_option
@data_option
@_json_option
def show(admin: AdminEndpoint, data: str | None, as_json: bool) -> None:
    """Show the settings and the losses that they survive."""
    settings, document = ask(admin, data, SHOW_SETTINGS, NoArguments())
    delay = format_duration(settings.repair_after_s)
    lines = [*_guarantee(settings), f"repair-after: {delay}"]
    lines += [f"erasure: {settings.erasure}", _erasure_age(settings)]
    print_reply(document, as_json, *lines)


@click.group("set", cls=Verbs)
def set_setting() -> None:
    """Change a setting of the whole cluster, online."""


@set_setting.command("replicas", short_help="Set how many nodes store each blob.")
@click.argument("count", metavar="N|all")
@admin_option
@data_option
@click.option("--yes", is_flag=True, help="Lower the number without asking.")
@click.option("--dry-run", is_flag=True, help="Check and describe the change, but do not make it.")
@_json_option
def set_replicas(
    count: str, admin: AdminEndpoint, data: str | None, yes: bool, dry_run: bool, as_json: bool
) -> None:
    """Store each blob on N nodes, or on all of them, which is the default.

    New writes follow the setting at once. Existing blobs gain or lose replicas in the background,
    and `sos status` shows the progress. Bodies of up to 16 KiB stay on every node.
    """
    wanted = _parse_replicas(count)

    def request(**flags: bool) -> tuple[Replication, object]:
        return ask(admin, data, SET_REPLICAS, NewReplicas(wanted, **flags))

    if dry_run:
        plan, document = request(dry_run=True)
        print_reply(document, as_json, *_guarantee(plan), _DRY_RUN)
        return
    must_ask = not yes and (plan := request(dry_run=True)[0]).lowers
    if must_ask:
        change = f"replicas from {plan.previous} to {plan.replicas}"
        question = f"Lower {change}, and delete the surplus?"
        _ask(_guarantee(plan), f"lowering {change} deletes replicas", question)
    settings, document = request(confirm=yes or must_ask)
    print_reply(document, as_json, *([] if must_ask else _guarantee(settings)), _outcome(settings))


@set_setting.command("erasure", short_help="Store large blobs as erasure-coded fragments.")
@click.argument("scheme", metavar="K+M|off", nargs=-1, required=True)
@admin_option
@data_option
@click.option("--yes", is_flag=True, help="Do not ask, even if fewer failures are survived.")
@click.option("--dry-run", is_flag=True, help="Check and describe the change, but do not make it.")
@_json_option
def set_erasure(
    scheme: tuple[str, ...],
    admin: AdminEndpoint,
    data: str | None,
    yes: bool,
    dry_run: bool,
    as_json: bool,
) -> None:
    """Store each blob of 1 MiB or more as K data and M parity fragments, such as 4+2.

    That needs K+M nodes, and survives the loss of any M. Uploads are encoded on arrival where
    possible. Other blobs are converted in the background, and `sos status` shows the progress.
    The default, off, turns fragments back into replicas.
    """
    erasure = parse_erasure(" ".join(scheme))

    def request(**flags: bool) -> tuple[ErasureChange, object]:
        body = NewErasure(erasure, **flags)
        return ask(admin, data, SET_ERASURE, body)

    if dry_run:
        plan, document = request(dry_run=True)
        print_reply(document, as_json, *_comparison(plan), _DRY_RUN)
        return
    must_ask = not yes and (plan := request(dry_run=True)[0]).lowers
    if must_ask:
        risk = f"large blobs survive fewer failures with erasure {erasure}"
        _ask(_comparison(plan), risk, f"{risk.capitalize()}. Continue?")
    change, document = request(confirm=yes or must_ask)
    print_reply(
        document, as_json, *([] if must_ask else _comparison(change)), _erasure_outcome(change)
    )


def _parse_age(context: click.Context, parameter: click.Parameter, text: str) -> int | None:
    return None if text == "default" else UP_TO_A_YEAR_S.convert(text, parameter, context)


@set_setting.command("erasure-after", short_help="Set the age at which a blob is encoded.")
@click.argument("age_s", metavar="DURATION", callback=_parse_age)
@admin_option
@data_option
@_json_option
def set_erasure_after(
    age_s: int | None, admin: AdminEndpoint, data: str | None, as_json: bool
) -> None:
    """Erasure-code a blob once it is DURATION old, or sooner when space is short.

    DURATION is from 1s to 1y, such as 90s or 1h30m. Every upload is replicated until it has that
    age. With `default`, uploads are encoded on arrival where possible, and otherwise after 10m.
    """
    body = NewErasureAge(erasure_after_s=age_s)
    settings, document = ask(admin, data, SET_ERASURE_AGE, body)
    print_reply(document, as_json, _erasure_age(settings))


@set_setting.command("repair-after", short_help="Set how long a node may be away.")
@click.argument("delay_s", metavar="DURATION", type=UP_TO_A_YEAR_S)
@admin_option
@data_option
@_json_option
def set_repair_after(delay_s: int, admin: AdminEndpoint, data: str | None, as_json: bool) -> None:
    """Restore a node's replicas on other nodes once it has been away for DURATION.

    DURATION is from 1s to 1y, such as 90s or 1h30m. The default is 10m. Choose more than a reboot
    takes. Under `replicas all`, the setting applies only to erasure-coded blobs.
    """
    body = NewRepairDelay(repair_after_s=delay_s)
    settings, document = ask(admin, data, SET_REPAIR_DELAY, body)
    is_unused = settings.replicas == "all" and settings.erasure == "off"
    note = " (no effect while replicas is all)" if is_unused else ""
    print_reply(document, as_json, f"repair-after: {format_duration(delay_s)}{note}")


def parse_erasure(text: str) -> str:
    try:
        return str(parse_scheme(trim(text).lower()) or "off")
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="K+M|off") from error


def _parse_replicas(text: str) -> int | Literal["all"]:
    text = trim(text).lower()
    if text == "all":
        return "all"
    with suppress(ValueError):
        if 0 < (count := parse_count(text)) < 10**9:
            return count
    raise click.BadParameter("expected a whole number from 1, or all", param_hint="N|all")


def _ask(statement: list[str], risk: str, question: str) -> None:
    click.echo("\n".join(statement), err=True)
    require_terminal(risk)
    confirm(question, is_required=True)


def _guarantee(settings: Replication) -> list[str]:
    """Return the lines that state which losses the setting survives."""
    lines = [
        f"replicas: {settings.replicas}, on a cluster of {_count(settings.members, 'node')}",
        f"  A write is acknowledged when it is durable on {_count(settings.write_quorum, 'node')}.",
        f"  From then on it survives {_losses(settings.survives_at_once, 'node')}.",
        f"  With all its replicas, a blob survives "
        f"{_losses(settings.survives_when_replicated, 'node')}.",
        f"  The catalog has {_count(settings.voters, 'voter')}, and survives "
        f"{_losses(settings.survives_voters, 'voter')}.",
    ]
    if (erasure := settings.erasure) != "off":
        losses = _losses(settings.survives_when_settled, "node")
        lines.insert(-1, f"  Once it is encoded as {erasure}, a large blob survives {losses}.")
    if fewer := settings.survives_until_converted:
        losses = _losses(fewer, "node")
        lines.insert(-1, f"  Until they are converted, some blobs survive only {losses}.")
    if zones := for_terminal(", ".join(settings.zones)):
        lines.append(
            f"  After rebalancing, the cluster survives the loss of any one zone ({zones})."
            if settings.survives_zone
            else f"  The loss of one zone ({zones}) can stop the cluster or lose data."
        )
    return lines


def _comparison(change: ErasureChange) -> list[str]:
    """Return the lines that state the space and the losses survived, before and after."""
    after = change.after
    sides = change.before, after

    def row(label: str, cells: Iterable[object]) -> str:
        return f"{label:38}" + "".join(f"{cell:>12}" for cell in cells)

    raw_bytes = change.raw_before_bytes, change.raw_after_bytes
    lines = [
        row(f"{_count(after.members, 'node')}, replicas {after.replicas}", ("before", "after")),
        row("Erasure coding", (side.erasure for side in sides)),
        row("Disk space for 1 TB of large blobs", (f"{side.overhead:.2f} TB" for side in sides)),
        row("Lost nodes that all data survives", (side.survives for side in sides)),
        row("  large blobs (1 MiB or more)", (side.survives_when_settled for side in sides)),
        row(
            "  small and other replicated blobs", (side.survives_when_replicated for side in sides)
        ),
        row("  a write that was just acknowledged", (side.survives_at_once for side in sides)),
        row("  the catalog (voters)", (side.survives_voters for side in sides)),
    ]
    if after.zones:
        answers = ("yes" if side.survives_zone else "no" for side in sides)
        lines.append(row("All data survives a lost zone", answers))
    if change.size_bytes and change.before.erasure != after.erasure:
        bound = "up to " if change.is_upper_bound else ""
        saved_bytes = raw_bytes[0] - raw_bytes[1]
        effect = "saves" if saved_bytes >= 0 else "takes another"
        lines.append(
            f"Converting {bound}{format_bytes(change.size_bytes)} of existing blobs {effect} "
            f"{format_bytes(abs(saved_bytes))} of disk space."
        )
    if (scheme := parse_scheme(after.erasure)) and scheme.total == after.members:
        lines.append("No node is spare: while one is down, nothing is encoded or rebuilt.")
    if obstacle := change.obstacle:
        lines.append(f"Encoding cannot begin yet: {for_terminal(obstacle)}.")
    return lines


def _erasure_outcome(change: ErasureChange) -> str:
    before = change.before
    after = change.after
    if before.erasure == after.erasure:
        return _UNCHANGED
    lines = [f"Changed from {before.erasure}. `sos status` shows the progress."]
    if after.erasure != "off":
        lines.append(f"Blobs of 1 MiB or more are encoded {_encoding_time(after)}.")
    if after.survives_when_settled > before.survives_when_settled:
        lines.append("Existing blobs keep the old guarantee until they are converted.")
    return "\n".join(lines)


def _encoding_time(settings: Replication) -> str:
    age_s = settings.erasure_after_s
    later = f"once they are {format_duration(age_s)} old"
    return f"on arrival if possible, or else {later}" if settings.encodes_on_arrival else later


def _erasure_age(settings: Replication) -> str:
    note = f"large blobs are encoded {_encoding_time(settings)}"
    if settings.erasure == "off":
        note = "no effect while erasure is off"
    return f"erasure-after: {format_duration(settings.erasure_after_s)} ({note})"


def _outcome(settings: Replication) -> str:
    if settings.previous == settings.replicas:
        return _UNCHANGED
    if settings.raises:
        return (
            f"Changed from {settings.previous}. Existing blobs keep the old guarantee until "
            "`sos status` shows no under-replicated blobs."
        )
    note = " Surplus replicas are deleted in the background." if settings.lowers else ""
    return f"Changed from {settings.previous}.{note}"


def _count(count: int, noun: str) -> str:
    return f"{count} {noun}{'' if count == 1 else 's'}"


def _losses(count: int, noun: str) -> str:
    return f"the loss of any {_count(count, noun)}" if count else f"no loss of a {noun}"
