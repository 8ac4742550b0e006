"""Checks a node's JSON against the declared type of the reply.

Another release may add fields, so ``--json`` prints the document and never the decoded value.
"""

from __future__ import annotations

import json
from typing import TypeVar, cast

import click
import msgspec

from sos.admin.client import AdminRefused, for_terminal
from sos.admin.messages import JsonObject
from sos.cli.credentials import request_as_root
from sos.net.address import Address

_T = TypeVar("_T")


def decode(document: object, kind: type[_T]) -> _T:
    """Ignore unknown fields, and use the defaults for those that an older node omits."""
    try:
        return msgspec.convert(document, kind)
    except msgspec.ValidationError as error:
        raise AdminRefused(
            f"cannot read the node's reply ({for_terminal(str(error))}): use the `sos` of the "
            "node's release"
        ) from error


def checked(document: object, kind: type[_T]) -> _T:
    """Return the document itself as a TypedDict, for a command that extends it for ``--json``."""
    decode(document, kind)
    return cast("_T", document)


def ask(
    kind: type[_T], admin: Address, data: str | None, route: str, body: JsonObject, field: str = ""
) -> tuple[_T, object]:
    """Call a route such as "GET /tasks". Return the reply or its ``field``, decoded and as JSON."""
    method, path = route.split()
    reply = request_as_root(admin, data, method, path, body)
    document = reply.get(field) if field else reply
    return decode(document, kind), document


def print_reply(document: object, as_json: bool, *lines: str) -> None:
    click.echo(json.dumps(document, indent=2) if as_json else "\n".join(lines))
