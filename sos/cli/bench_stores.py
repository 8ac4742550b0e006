"""Builds the stores of `sos bench` from its flags and from its TOML file."""

from __future__ import annotations

import ssl
import tomllib
from collections.abc import Sequence
from pathlib import Path

import click
import msgspec

from sos.host.user_files import read_file
from sos.tools.bench.plan import Store
from sos.tools.prove.client import Credentials
from sos.tools.prove.s3 import parse_endpoint


class _Table(msgspec.Struct, forbid_unknown_fields=True):
    """One store in the file."""

    endpoints: list[str]
    access_key: str
    secret_key: str
    session_token: str = ""
    region: str = "us-east-1"


def make_store(
    name: str | None, endpoints: Sequence[str], credentials: Credentials, tls: ssl.SSLContext
) -> Store:
    """Return a store. Its default name is its first endpoint. Raises: ValueError."""
    if not endpoints:
        raise ValueError("a store needs at least one endpoint")
    if not credentials.access_key or not credentials.secret_key:
        raise ValueError("the access key and the secret key must not be empty")
    in_headers = credentials.access_key + credentials.region + credentials.session_token
    if not (in_headers + credentials.secret_key).isprintable():
        raise ValueError("the keys, the token and the region must not contain control characters")
    parsed = tuple(parse_endpoint(text, tls) for text in endpoints)
    name = parsed[0].name if name is None else name
    if not name or not name.isprintable():
        raise ValueError("the name of a store must be printable text")
    return Store(name=name, endpoints=parsed, credentials=credentials)


def read_stores(path: Path, tls: ssl.SSLContext) -> list[Store]:
    """Read a file with one TOML table for each store. Raises: UsageError."""
    try:
        tables = tomllib.loads(read_file(str(path)).decode("utf-8-sig"))
    except (OSError, ValueError) as error:
        raise click.UsageError(f"--stores {path}: {error}") from error
    if not tables:
        raise click.UsageError(f"--stores {path}: expected a table such as [name] for each store")
    stores = []
    for name, value in tables.items():
        try:
            table = msgspec.convert(value, _Table)
            credentials = Credentials(
                access_key=table.access_key,
                secret_key=table.secret_key,
                session_token=table.session_token,
                region=table.region,
            )
            stores.append(make_store(name, table.endpoints, credentials, tls))
        except (msgspec.ValidationError, ValueError) as error:
            raise click.UsageError(f"--stores {path}: store {name!r}: {error}") from error
    return stores
