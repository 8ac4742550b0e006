"""How `sos key` and `sos user` import and print an access key with its secret."""

import json
from collections.abc import Callable
from typing import Any, Final

import click

from sos.admin.client import (
    decode,
)
from sos.admin.messages import JsonObject
from sos.admin.operations.keys import (
    KeyReply,
)
from sos.base.text.times import format_iso_time
from sos.cli.credentials import (
    seal_for_node,
)
from sos.cli.options import TRIMMED
from sos.cli.repetition import one_value_option
from sos.cli.text import TEXT_FILE, read_secret

ONE_LEVEL_PER_KEY: Final = (
    "a key has one level for every --bucket, so create a key for each level, or give a user each "
    "level with `sos user add-access`"
)


def import_options[Function: Callable[..., Any]](function: Function) -> Function:
    """Add the flags that import an existing pair. ``imported_secret`` reads them."""
    access_key = one_value_option(
        "--access-key", metavar="ID", type=TRIMMED, help="Import an existing pair with this id."
    )
    secret_key_file = one_value_option(
        "--secret-key-file",
        metavar="FILE",
        type=TEXT_FILE,
        help="The file with the secret of --access-key, or - for standard input.",
    )
    return access_key(secret_key_file(function))


def sealed_import(data: str | None, access_key: str | None, path: str | None) -> str | None:
    """Like ``imported_secret``, for the ``sealed_arguments`` of an IAM action."""
    secret = imported_secret(access_key, path)
    return secret and seal_for_node(data, secret)


def imported_secret(access_key: str | None, path: str | None) -> str | None:
    """Return the secret of the pair to import, or None if there is no import."""
    if (access_key is None) != (path is None):
        raise click.UsageError("an import needs both --access-key and --secret-key-file")
    if path is None:
        return None
    return read_secret("--secret-key-file", path, "secret key")


def print_pair(body: JsonObject, as_json: bool) -> None:
    if as_json:
        click.echo(json.dumps(body, indent=2))
        return
    pair = decode(body, KeyReply)
    click.echo(f"access key {pair['access_key']}")
    if "secret_key" in pair:  # An import does not return the secret.
        click.echo(f"secret key {pair['secret_key']}")
    if "session_token" in body:
        click.echo(f"session token {body['session_token']}")
        click.echo(f"expires {format_iso_time(body['expires'])}")
