"""`sos account`: lists and creates accounts. An account owns buckets and access keys."""

import click

from sos.admin.client import decode
from sos.admin.operations.keys import CREATE_ACCOUNT, LIST_ACCOUNTS, AccountRow, NewAccount
from sos.cli.credentials import data_option
from sos.cli.options import TRIMMED
from sos.cli.replies import ask, list_all, print_reply
from sos.cli.target.flags import admin_option
from sos.cli.text import columns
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
    root, *others = list_all(admin, data, LIST_ACCOUNTS, by="number")
    rows = [root, *sorted(others, key=lambda row: decode(row, AccountRow).name)]
    cells = ((row.name, row.number, row.canonical_id) for row in decode(rows, list[AccountRow]))
    print_reply(rows, as_json, *columns([("name", "number", "canonical id"), *cells]))


@account.command()
@admin_option
@data_option
@click.option("--json", "as_json", is_flag=True, help="Print a JSON object.")
@click.argument("name", type=TRIMMED)
def create(admin: Address, data: str | None, as_json: bool, name: str) -> None:
    """Create the account NAME. An existing account is left unchanged."""
    row, document = ask(admin, data, CREATE_ACCOUNT, NewAccount(name))
    text = f"account {row.name}\nnumber {row.number}\ncanonical id {row.canonical_id}"
    print_reply(document, as_json, text)
