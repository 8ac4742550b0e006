"""Runs admin operations for commands, and prints their replies.

Another release may add fields, so ``--json`` prints the document and never the decoded value.
"""

import json
from functools import partial
from typing import Any, cast

import click

from sos.admin.client import Answer, decode, for_terminal, perform
from sos.admin.messages import NOTICES_FIELD, JsonObject
from sos.admin.operations.declaration import Operation, Page
from sos.cli.credentials import signing_secret
from sos.cli.options import warn
from sos.net.address import Address


def checked[T](document: object, kind: type[T]) -> T:
    """Return the document itself as a TypedDict, for a command that extends it for ``--json``."""
    decode(document, kind)
    return cast("T", document)


def ask[Body, T](
    admin: Address, data: str | None, operation: Operation[Body, T], body: Body
) -> Answer[T]:
    """Run an operation with the command's credential. Any failure ends the command.

    The node's notices follow the command's output, as warnings.
    """
    answer = perform(admin, signing_secret(data), operation, body)
    if notices := decode(answer.document.pop(NOTICES_FIELD, []), list[str]):
        click.get_current_context().call_on_close(partial(_show_notices, notices))
    return answer


def _show_notices(notices: list[str]) -> None:
    for notice in notices:
        warn(for_terminal(notice))


def list_all(
    admin: Address, data: str | None, operation: Operation[Page, Any], *, by: str
) -> list[JsonObject]:
    """Fetch every page of a listing. ``by`` is the field that orders its rows."""
    [field] = operation.reply.__struct_fields__
    rows: list[JsonObject] = []
    after = ""
    while page := ask(admin, data, operation, Page(after)).document[field]:
        rows += page
        after = page[-1][by]
    return rows


def print_reply(document: object, as_json: bool, *lines: str) -> None:
    click.echo(json.dumps(document, indent=2) if as_json else "\n".join(lines))
