"""Finds the restrictions that a restore has recorded, and keeps a copy of them on every drive."""

from collections.abc import Mapping, Sequence
from contextlib import suppress

from sos.base.errors import ConfigProblems, FatalStop
from sos.config.drive_paths import has_store
from sos.config.restored_settings import record_restrictions, recorded_restrictions
from sos.node.drives.files import Inspector


def find_restrictions(stores: Sequence[str], data: str, inspector: Inspector) -> dict[str, str]:
    """Return the first intact copy. ``data`` is a store that responds. Raises: ConfigProblems."""
    unanswered: dict[str, str] = {}
    copies = inspector.ask(stores, _intact_copy, unanswered).values() if stores[1:] else ()
    return next(filter(None, copies), None) or recorded_restrictions(data)


def spread_restrictions(
    restrictions: Mapping[str, str], stores: Sequence[str], inspector: Inspector
) -> None:
    """Give each drive of the store a copy, so that the loss of a drive lifts no restriction."""

    def write(store: str) -> bool:
        with suppress(OSError, FatalStop):  # A failed drive must not stop the others.
            if has_store(store) and not _intact_copy(store):
                record_restrictions(store, restrictions)
        return True

    if restrictions and stores[1:]:
        inspector.ask(stores, write, default=False)


def _intact_copy(store: str) -> dict[str, str]:
    try:
        return recorded_restrictions(store)
    except ConfigProblems:
        return {}
