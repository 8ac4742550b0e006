"""Prints the rows of a node's catalog as JSON lines. It is read-only and safe on a running node.

Secrets are omitted. Every row is verified. A corrupt row is printed with its error, and the exit
code is then 1.
"""

import argparse
import json
import sys
from collections.abc import Iterator
from pathlib import Path

from sos.base.errors import Corruption
from sos.base.packing import PackingError, unpack
from sos.catalog.integrity.identity_audit import IDENTITY_TABLES
from sos.catalog.schema import keys, records
from sos.catalog.schema.all_tables import ALL_TABLES, CREDENTIAL_TABLES
from sos.catalog.schema.later_fields import extended_level
from sos.catalog.schema.tables import ACCOUNTS
from sos.catalog.store.environment import (
    begin,
    open_copy,
    open_for_inspection,
)

NUMBER_AND_BYTES = (keys.REQUEST[0], keys.DIGEST[0], keys.INVOCATION[0])
SECRET_ROWS = (keys.FORMATION_KEY,)
BYTES_SHOWN = 48


def plain(value: object, *, hides_bytes: bool = False) -> object:
    """Convert ``value`` for JSON, truncating long byte strings."""
    if isinstance(value, bytes):
        tail = f"... {len(value)} bytes" if len(value) > BYTES_SHOWN else ""
        return "left out" if hides_bytes else value[:BYTES_SHOWN].hex() + tail
    if isinstance(value, list):
        return [plain(item, hides_bytes=hides_bytes) for item in value]
    if isinstance(value, dict):
        return {name: plain(item, hides_bytes=hides_bytes) for name, item in value.items()}
    return value


def readable_key(row_key: bytes) -> str:
    """Return the readable part of a database key."""
    rest = row_key[keys.PREFIX_BYTES :]
    if row_key.startswith(keys.OBJECT):
        return f"{int.from_bytes(rest[:8], 'big')}/{rest[8:].decode(errors='backslashreplace')}"
    if row_key.startswith((keys.META, keys.BUCKET, keys.MEMBER, ACCOUNTS.prefix, *IDENTITY_TABLES)):
        return rest.decode(errors="backslashreplace")
    return rest[:16].hex() if row_key.startswith(keys.INLINE) else rest.hex()


def content(row_key: bytes, value: bytes) -> object:
    """Return the decoded body of a row. Raises: Corruption."""
    body = records.unseal(row_key, value)
    if row_key in SECRET_ROWS:
        return "left out"
    if row_key[0] in NUMBER_AND_BYTES or row_key in (keys.MEMBERS_KEY, keys.FORMAT_KEY):
        number, rest = records.decode_number_and_bytes(row_key, value)
        return [number, plain(rest)]
    if row_key.startswith(keys.REQUESTS_OF):
        return plain([body[at : at + 16] for at in range(0, len(body), 16)])
    if not body:  # The row of an index has only a key.
        return None
    fields = unpack(body)
    base_form = fields
    if extended_level(body):
        base_form = fields[2] = unpack(fields[2])
    if row_key.startswith(keys.ACCESS_KEY):
        base_form[2] = "left out"
    return plain(fields, hides_bytes=row_key.startswith(CREDENTIAL_TABLES))


def rows(path: Path) -> Iterator[tuple[bytes, bytes]]:
    """Yield every row of a data directory, a catalog directory or a snapshot file."""
    if path.is_file():
        environment = open_copy(path)
    else:
        directory = path / "catalog" if (path / "catalog").is_dir() else path
        environment = open_for_inspection(directory)
    transaction = begin(environment)
    cursor = transaction.cursor()
    if cursor.set_range(b"\x00"):
        yield from cursor.iternext(keys=True, values=True)
    transaction.abort()
    environment.close()


def main() -> int:
    """Run the script and return the exit code."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("path", type=Path, help="data directory, catalog directory or snapshot")
    parser.add_argument(
        "--table", choices=sorted(table.name for table in ALL_TABLES), help="only this table"
    )
    arguments = parser.parse_args()
    damaged = 0
    for row_key, value in rows(arguments.path):
        table = keys.table_name(row_key)
        if arguments.table not in (None, table):
            continue
        line: dict[str, object] = {"table": table, "key": readable_key(row_key)}
        try:
            line["row"] = content(row_key, value)
        except (Corruption, PackingError) as error:
            line["damage"] = str(error)
            damaged += 1
        print(json.dumps(line))
    return 1 if damaged else 0


if __name__ == "__main__":
    sys.exit(main())
