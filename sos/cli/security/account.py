"""`sos account`: lists and creates accounts. An account owns buckets and access keys."""

from __future__ import annotations

import json

import click

from sos.cli.credentials import data_option, list_as_root, request_as_root
from sos.cli.options import TRIMMED
from sos.cli.target.flags import admin_option
from sos.cli.verbs import Verbs
from sos.net.address import Address


@click.group(cls=Verbs)
def account() -> None:
    """List and create accounts."""


@account.command("list")
@admin_option
@data_option
@click.option("--json", "as_json", is_flag=True, help="Print a JSON list.")
def list_accounts(admin: Address, data: str | None, as_json: bool) -> None:
    """Show every account, with the identifiers that policies and clients use for it."""
    root, *others = list_as_root(admin, data, "accounts", by="number")
    rows = [root, *sorted(others, key=lambda row: row["name"])]
    if as_json:
        click.echo(json.dumps(rows, indent=2))
        return
    # A rich table would truncate ids to the terminal's width.
    width = max(len(row["name"]) for row in rows)
    click.echo(f"{'name':{width}}  {'number':12}  canonical id")
    for row in rows:
        click.echo(f"{row['name']:{width}}  {row['number']}  {row['canonical_id']}")


@account.command()
@admin_option
@data_option
@click.option("--json", "as_json", is_flag=True, help="Print a JSON object.")
@click.argument("name", type=TRIMMED)
def create(admin: Address, data: str | None, as_json: bool, name: str) -> None:
    """Create the account NAME. An existing account is left unchanged."""
    row = request_as_root(admin, data, "POST", "/accounts", {"name": name})
    if as_json:
        click.echo(json.dumps(row, indent=2))
        return
    click.echo(f"account {row['name']}\nnumber {row['number']}\ncanonical id {row['canonical_id']}")
