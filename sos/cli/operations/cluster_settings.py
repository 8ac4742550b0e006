"""`sos cluster show` and `sos cluster set`: the number of replicas and the repair delay."""

from __future__ import annotations

import json
import re
import sys
from typing import Final

import click

from sos.admin.client import for_terminal
from sos.admin.endpoint import AdminEndpoint
from sos.admin.messages import JsonObject
from sos.base.text_input import trim
from sos.catalog.schema.replicas.placement import AWAY_MAX_S
from sos.cli.credentials import data_option, request_as_root
from sos.cli.options import admin_option, confirm, fail
from sos.cli.quantities import DURATION_S, format_duration

_json_option: Final = click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")


@click.command("show")
@admin_option
@data_option
@_json_option
def show(admin: AdminEndpoint, data: str | None, as_json: bool) -> None:
    """Show the settings and the losses that they survive."""
    settings = request_as_root(admin, data, "GET", "/cluster/settings", {})
    delay = format_duration(settings["repair_after_s"])
    _print(settings, as_json, *_guarantee(settings), f"repair-after: {delay}")


@click.group("set")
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
    body: JsonObject = {"replicas": _parse_replicas(count)}

    def request(**flags: bool) -> JsonObject:
        return request_as_root(admin, data, "POST", "/cluster/replicas", {**body, **flags})

    if dry_run:
        plan = request(dry_run=True)
        _print(plan, as_json, *_guarantee(plan), "This was a dry run, so nothing was changed.")
        return
    must_ask = not yes and (plan := request(dry_run=True))["lowers"]
    if must_ask:
        _ask(plan, as_json)
    settings = request(confirm=yes or must_ask)
    _print(settings, as_json, *([] if must_ask else _guarantee(settings)), _outcome(settings))


@set_setting.command("repair-after", short_help="Set how long a node may be away.")
@click.argument("delay_s", metavar="DURATION", type=DURATION_S)
@admin_option
@data_option
@_json_option
def set_repair_after(delay_s: int, admin: AdminEndpoint, data: str | None, as_json: bool) -> None:
    """Restore a node's replicas on other nodes once it has been away for DURATION.

    DURATION is from 1s to 1y, such as 90s or 1h30m. The default is 10m. Choose more than a reboot
    takes. The setting has no effect under `replicas all`.
    """
    if delay_s > AWAY_MAX_S:
        raise click.BadParameter("expected a duration from 1s to 1y", param_hint="DURATION")
    body = {"repair_after_s": delay_s}
    settings = request_as_root(admin, data, "POST", "/cluster/repair-after", body)
    note = " (no effect while replicas is all)" if settings["replicas"] == "all" else ""
    _print(settings, as_json, f"repair-after: {format_duration(delay_s)}{note}")


def _parse_replicas(text: str) -> int | str:
    text = trim(text).lower()
    if text == "all":
        return text
    if not re.fullmatch("[0-9]{1,9}", text) or not int(text):
        raise click.BadParameter("expected a whole number from 1, or all", param_hint="N|all")
    return int(text)


def _ask(plan: JsonObject, as_json: bool) -> None:
    click.echo("\n".join(_guarantee(plan)), err=True)
    change = f"from {plan['previous']} to {plan['replicas']}"
    if as_json or sys.stdin is None or not sys.stdin.isatty():
        fail(f"lowering replicas {change} deletes replicas, so nothing was changed: add --yes", 2)
    confirm(f"Lower replicas {change}, and delete the surplus?")


def _guarantee(settings: JsonObject) -> list[str]:
    """Return the lines that state which losses the setting survives."""
    lines = [
        f"replicas: {settings['replicas']}, on a cluster of {_count(settings['members'], 'node')}",
        f"  A write is acknowledged when it is durable on "
        f"{_count(settings['write_quorum'], 'node')}.",
        f"  From then on it survives {_losses(settings['survives_at_once'], 'node')}.",
        f"  With all its replicas, a blob survives "
        f"{_losses(settings['survives_when_replicated'], 'node')}.",
        f"  The catalog has {_count(settings['voters'], 'voter')}, and survives "
        f"{_losses(settings['survives_voters'], 'voter')}.",
    ]
    if zones := for_terminal(", ".join(settings["zones"])):
        lines.append(
            f"  After rebalancing, the cluster survives the loss of any one zone ({zones})."
            if settings["survives_zone"]
            else f"  The loss of one zone ({zones}) can stop the cluster or lose data."
        )
    return lines


def _outcome(settings: JsonObject) -> str:
    if settings["previous"] == settings["replicas"]:
        return "The cluster already had this setting, so nothing was changed."
    if settings["raises"]:
        return (
            f"Changed from {settings['previous']}. Existing blobs keep the old guarantee until "
            "`sos status` shows no under-replicated blobs."
        )
    note = " Surplus replicas are deleted in the background." if settings["lowers"] else ""
    return f"Changed from {settings['previous']}.{note}"


def _count(count: int, noun: str) -> str:
    return f"{count} {noun}{'' if count == 1 else 's'}"


def _losses(count: int, noun: str) -> str:
    return f"the loss of any {_count(count, noun)}" if count else f"no loss of a {noun}"


def _print(settings: JsonObject, as_json: bool, *lines: str) -> None:
    click.echo(json.dumps(settings, indent=2) if as_json else "\n".join(lines))
