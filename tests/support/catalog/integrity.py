"""Changes a catalog's rows directly, and audits the result."""

from collections.abc import Callable
from pathlib import Path

from sos.catalog.integrity.audit import audit
from sos.catalog.store.environment import Transaction, begin, open_writer
from sos.catalog.store.reading.row_reader import RowReader


def audit_after(path: Path, change: Callable[[Transaction], object] | None = None) -> list[str]:
    """Apply ``change`` to the catalog and return the audit's findings."""
    environment = open_writer(path)
    found: list[str] = []
    try:
        if change is not None:
            transaction = begin(environment, write=True)
            change(transaction)
            transaction.commit()
        transaction = begin(environment)
        is_intact = audit(
            transaction, lambda where, what: found.append(f"{where}: {what}"), lambda _: None
        )
        transaction.abort()
    finally:
        environment.close()
    assert is_intact == (not found)
    return found


def last_row(transaction, table):
    return list(RowReader(transaction).scan_rows(table, table))[-1]
