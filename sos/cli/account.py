"""`sos account`: accounts, which own buckets and have access keys of their own."""

from __future__ import annotations

import json

import click

from sos.cli.credentials import data_option
from sos.cli.key import ask_all, ask_node
from sos.cli.options import TRIMMED, admin_option
from sos.config.loader import Address


@click.group()
def account() -> None:
    """List and create accounts."""


@account.command("list")
@admin_option
@data_option
@click.option("--json", "as_json", is_flag=True, help="one JSON list")
def list_accounts(admin: Address, data: str | None, as_json: bool) -> None:
    """Show every account, with the names that policies and clients call it by."""
    root, *others = ask_all(admin, data, "accounts", by="number")
    rows = [root, *sorted(others, key=lambda row: row["name"])]
    if as_json:
        click.echo(json.dumps(rows, indent=2))
        return
    # Not a table of rich: an id that is cut to the width of a window is of no use.
    width = max(len(row["name"]) for row in rows)
    click.echo(f"{'name':{width}}  {'number':12}  canonical id")
    for row in rows:
        click.echo(f"{row['name']:{width}}  {row['number']}  {row['canonical_id']}")


@account.command()
@admin_option
@data_option
@click.option("--json", "as_json", is_flag=True, help="one JSON object")
@click.argument("name", type=TRIMMED)
def create(admin: Address, data: str | None, as_json: bool, name: str) -> None:
    """Make the account NAME; one that is there stays as it is."""
    row = ask_node(admin, data, "POST", "/accounts", {"name": name})
    if as_json:
        click.echo(json.dumps(row, indent=2))
        return
    click.echo(f"account {row['name']}\nnumber {row['number']}\ncanonical id {row['canonical_id']}")
