"""`sos encryption`: shows and changes the cluster-wide default encryption."""

import json
from collections.abc import Callable
from typing import Any

import click

from sos.admin.client import decode
from sos.admin.messages import JsonObject
from sos.admin.operations.encryption import (
    SET_DEFAULT_ENCRYPTION,
    SHOW_DEFAULT_ENCRYPTION,
    DefaultEncryption,
)
from sos.cli.credentials import data_option
from sos.cli.replies import ask
from sos.cli.target.flags import admin_option
from sos.cli.verbs import Verbs
from sos.net.address import Address


def _common_options[Function: Callable[..., Any]](function: Function) -> Function:
    as_json = click.option("--json", "as_json", is_flag=True, help="Print a JSON object.")
    return admin_option(data_option(as_json(function)))


@click.group(cls=Verbs)
def encryption() -> None:
    """Encrypt new objects in every bucket by default."""


@encryption.command()
@_common_options
def show(admin: Address, data: str | None, as_json: bool) -> None:
    """Show whether the cluster-wide default is on."""
    _print(ask(admin, data, SHOW_DEFAULT_ENCRYPTION, {}).document, as_json=as_json)


@encryption.command()
@_common_options
def enable(admin: Address, data: str | None, as_json: bool) -> None:
    """Encrypt every new object with SSE-S3, unless its request has a customer key.

    Every node needs the master key. Existing objects stay as they are. Multipart uploads that
    began without encryption must be started again.
    """
    state = ask(admin, data, SET_DEFAULT_ENCRYPTION, DefaultEncryption(is_enabled=True)).document
    _print(state, as_json=as_json)


@encryption.command()
@_common_options
def disable(admin: Address, data: str | None, as_json: bool) -> None:
    """Turn the cluster-wide default off. Buckets keep their own, and objects stay encrypted."""
    state = ask(admin, data, SET_DEFAULT_ENCRYPTION, DefaultEncryption(is_enabled=False)).document
    _print(state, as_json=as_json)


def _print(state: JsonObject, *, as_json: bool) -> None:
    if as_json:
        click.echo(json.dumps(state, indent=2))
    elif decode(state.get("is_enabled"), bool):
        click.echo("default encryption is on: every new object is encrypted")
    else:
        click.echo("default encryption is off: each request or bucket decides")
