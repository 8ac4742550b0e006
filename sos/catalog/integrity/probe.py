"""Opens a catalog for the first time after a start: ``python -m sos.catalog.integrity.probe DIR``, in a child process.
With ``--copy FILE``: reads a copy that came from another node, every record of it. With ``--running DIR``: the
same of a catalog that its core writes meanwhile.

LMDB has no checksums of its own: on damaged pages it may abort or die of SIGBUS. A child that ends by a signal,
or with ``EXIT_DAMAGE``, means that the catalog is damaged; one line on standard error says what was found. It
reads what every start needs, begins a write to read the list of free pages, and up to
``SCANNED_BYTES_MAX``, or where it is suspect, adds up every record and accounts for every page:
where a page of keys is damaged, rows are missing that nobody would miss. Of a larger one it reads the first row of every table.
"""

from __future__ import annotations

import os
import sys
from contextlib import closing
from pathlib import Path

from sos.base.errors import EXIT_DAMAGE, EXIT_SHORT, BadRow, Corruption, MadeByNewer, Shortage
from sos.catalog.integrity import check_markers
from sos.catalog.integrity.free_pages import check_pages
from sos.catalog.schema import keys
from sos.catalog.schema.model import NodeId
from sos.catalog.store.catalog_store import (
    SCANNED_BYTES_MAX,
    check_format,
    check_sum,
    verify_snapshot,
)
from sos.catalog.store.environment import (
    DATA_FILE,
    LmdbError,
    begin,
    check_length,
    failed_check,
    generation_directory,
    open_writer,
    read_pointer,
)
from sos.catalog.store.reader import CatalogReader
from sos.catalog.store.seek import is_small_body
from sos.catalog.store.views import View


def probe(directory: str | Path, *, will_serve: bool = False) -> tuple[NodeId, ...]:
    """Check the catalog in ``directory`` in this process; who is listed in it.

    ``will_serve``: its node starts, so other members can put rotten small bodies back; those only leave a mark (decision 112).

    Raises: Corruption, FileNotFoundError, MadeByNewer, Shortage.
    """
    path = generation_directory(Path(directory), read_pointer(Path(directory)))
    if not (path / DATA_FILE).exists():
        raise Corruption(f"{path / DATA_FILE} is missing")
    try:
        environment = open_writer(path)
        try:
            check_length(environment, path / DATA_FILE)
            with View(begin(environment), 0) as view:
                check_format(view)
                listed = tuple(member.node for member in view.members())
                is_suspect = check_markers.is_suspect(Path(directory))
                if (path / DATA_FILE).stat().st_size <= SCANNED_BYTES_MAX:
                    _check_all(view, path, spares=will_serve and len(listed) > 1 and not is_suspect)
                elif is_suspect:
                    _check_suspect(view, path)
                else:
                    view.check_ends()
            transaction = begin(environment, write=True)
            transaction.put(keys.META + b"probe", b"")
            transaction.abort()
        finally:
            environment.close()
    except LmdbError as error:
        raise failed_check(error, path) from error
    check_markers.clear(Path(directory))
    return listed


def _check_all(view: View, path: Path, *, spares: bool = False) -> None:
    """``spares``: rotten small bodies. Raises: Corruption, OSError."""

    def spare(bad: BadRow) -> bool:
        if not (spares and is_small_body(bad.row_key, bad.value)):
            return False
        check_markers.note_rotten_bodies(path.parent)
        return True

    check_sum(view, path, spare)
    check_pages(path / DATA_FILE)


def _check_suspect(view: View, path: Path) -> None:
    """Raises: Corruption, with the last way out for whoever has nothing else."""
    try:
        _check_all(view, path)
    except Corruption as error:
        mark = path.with_name(check_markers.MARK_NAME)
        raise Corruption(
            f"{error} (without {mark} it starts, until it meets this again)"
        ) from error


def check_running(directory: Path) -> None:
    """Every record of one moment, and their sum. Raises: Corruption, Unavailable, LmdbError."""
    with closing(CatalogReader(directory)) as reader, reader.view() as view:
        check_sum(view, directory)


def main() -> int:
    """The exit code of the child."""
    try:
        match sys.argv[1:]:
            case ["--copy", file]:
                os.nice(10)  # minutes for a large one; requests go first
                verify_snapshot(file)
            case ["--running", directory]:
                check_running(Path(directory))
            case [directory]:
                probe(directory)
            case _:
                sys.stderr.write(
                    "usage: python -m sos.catalog.integrity.probe DIR | --copy FILE | --running DIR\n"
                )
                return EXIT_DAMAGE
    except MadeByNewer as error:
        sys.stderr.write(f"{error}\n")
        return error.exit_code
    except Shortage as error:
        sys.stderr.write(f"{error}\n")
        return EXIT_SHORT
    except (Corruption, FileNotFoundError) as error:
        sys.stderr.write(f"{error}\n")
        return EXIT_DAMAGE
    return 0


if __name__ == "__main__":
    sys.exit(main())
