"""Checks a catalog in a child process: ``python -m sos.catalog.integrity.probe``.

    DIR             the startup check, before the core opens the catalog
    --start DIR 0|1 the same, printing progress and ``probe_outcome``; 1 if the node will serve
    --copy FILE     every record of a snapshot from another node
    --running DIR   every record of a catalog that its core is writing

LMDB has no checksums, and damaged pages can make it abort or die of SIGBUS. If the child ends with
a signal or ``EXIT_DAMAGE``, the catalog is damaged. One line on standard error gives the finding.

The startup check reads the rows that every start needs, and begins a write to load the free list.
If the catalog is marked as suspect or is no larger than ``SCANNED_BYTES_MAX``, it also sums every
record and accounts for every page, because a damaged page can hide rows silently. Otherwise it
reads the first row of each table.
"""

import sys
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

from sos.base.errors import (
    EXIT_DAMAGE,
    EXIT_DISK,
    EXIT_SHORT,
    Corruption,
    CorruptRow,
    NewerFormat,
    Shortage,
    Unavailable,
    is_shortage,
)
from sos.base.limits import MIB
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
from sos.catalog.store.checkpoints import roll_back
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
from sos.catalog.store.reading.seek import is_inline_body
from sos.catalog.store.reading.views import View
from sos.host.cpu.cpu_count import usable_cpus
from sos.host.cpu.scheduling import lower_priority
from sos.host.filesystem import lookup
from sos.host.filesystem.anchor import anchor_to
from sos.host.process.progress import ProgressSender
from sos.host.storage.io_errors import misplaced_path_refusal

PARALLEL_BYTES_MIN: Final = 16 * MIB  # A smaller catalog stays cached, even in little memory.
_PROCESSES_MAX: Final = 4  # One process walks the pages for all, so more would gain little.


def probe(
    directory: str | Path,
    *,
    will_serve: bool = False,
    on_progress: Callable[[], object] = lambda: None,
) -> tuple[NodeId, ...]:
    """Check the catalog in ``directory`` in this process, and return its members.

    The caller holds the data directory's lock, because a crashed catalog is first rolled back.
    With ``will_serve``, the node is starting and can repair corrupt inline bodies from other
    members, so those only leave a marker.

    Raises: Corruption, NewerFormat, OSError, Shortage.
    """
    path = generation_directory(Path(directory), read_pointer(Path(directory)))
    if not lookup.exists(path / DATA_FILE):
        raise Corruption(f"{path / DATA_FILE} is missing")
    roll_back(path / DATA_FILE)
    is_suspect = check_markers.is_suspect(Path(directory))
    size_bytes = (path / DATA_FILE).stat().st_size
    is_small = size_bytes <= SCANNED_BYTES_MAX
    scanned_sum = None
    if is_small or is_suspect:
        scanned_sum = _read_in_file_order(path / DATA_FILE, size_bytes, on_progress)
    try:
        environment = open_writer(path)
        try:
            check_length(environment, path / DATA_FILE)
            with View(begin(environment), 0) as view:
                check_format(view)
                listed = tuple(member.node for member in view.members())
                on_progress()
                if is_small:
                    tolerates_bad_bodies = will_serve and len(listed) > 1 and not is_suspect
                    _check_all(
                        view,
                        path,
                        scanned_sum,
                        on_progress,
                        tolerates_bad_bodies=tolerates_bad_bodies,
                    )
                elif is_suspect:
                    _check_suspect(view, path, scanned_sum, on_progress)
                else:
                    view.check_ends()
            on_progress()
            transaction = begin(environment, write=True)
            transaction.put(keys.META + b"probe", b"")
            transaction.abort()
        finally:
            environment.close()
    except LmdbError as error:
        raise failed_check(error, path) from error
    check_markers.clear(Path(directory))
    return listed


def _read_in_file_order(
    file: Path, size_bytes: int, on_progress: Callable[[], object]
) -> int | None:
    """Return the result of a parallel scan, or else fill the cache for a scan in key order."""
    if sys.platform == "linux" and size_bytes >= PARALLEL_BYTES_MIN:
        from sos.catalog.integrity.parallel_scan import scan_in_parallel

        return scan_in_parallel(file, min(usable_cpus(), _PROCESSES_MAX), on_progress)
    # A read error is ignored here. The later scan reports it if it needs that page.
    with suppress(OSError), file.open("rb", buffering=0) as opened:
        while opened.read(MIB):
            on_progress()
    return None


def probe_outcome(
    directory: str, on_progress: Callable[[], object], *, will_serve: bool
) -> tuple[int, bytes]:
    """Run ``probe``. Return 0 and the members' names, or an exit code and the finding."""
    try:
        text = " ".join(probe(directory, will_serve=will_serve, on_progress=on_progress))
        code = 0
    except NewerFormat as error:
        code = error.exit_code
        text = str(error)
    # This includes a lack of address space or reader slots.
    except (MemoryError, Unavailable) as error:
        code = EXIT_SHORT
        text = str(error) or "there is too little memory"
    except (Corruption, OSError, LmdbError) as error:
        code = EXIT_DAMAGE
        if isinstance(error, OSError) and not isinstance(error, FileNotFoundError):
            # A full or failing disk does not imply that its data is corrupt.
            code = EXIT_SHORT if is_shortage(error) else EXIT_DISK
        if (refused := misplaced_path_refusal(error)) is not None:
            code = refused.exit_code
        text = " ".join(str(refused or error).split())
    return code, text.encode(errors="replace")


def _check_all(
    view: View,
    path: Path,
    scanned_sum: int | None,
    on_progress: Callable[[], object],
    *,
    tolerates_bad_bodies: bool = False,
) -> None:
    """Verify every row and every page. Raises: Corruption, OSError.

    ``scanned_sum`` is the result of a parallel scan, which has also checked the pages. If that sum
    is right, the rows are not read again.
    """

    # A starting node can repair a corrupt inline body from another member, so such a body must not
    # force a rebuild. All members start at once after a power loss, and unnoticed bit rot on two of
    # three members would then leave no majority.
    def is_tolerated(bad: CorruptRow) -> bool:
        if not (tolerates_bad_bodies and is_inline_body(bad.row_key, bad.value)):
            return False
        check_markers.note_corrupt_bodies(path.parent)
        return True

    if scanned_sum != view.digests().record_sum:
        check_sum(view, path, is_tolerated, on_progress)
        check_pages(path / DATA_FILE, on_progress)
    else:
        view.check_ends()  # The parallel scan did not search through LMDB.


def _check_suspect(
    view: View, path: Path, scanned_sum: int | None, on_progress: Callable[[], object]
) -> None:
    """Check a suspect catalog. Raises: Corruption, whose message gives the last-resort remedy."""
    try:
        _check_all(view, path, scanned_sum, on_progress)
    except Corruption as error:
        mark = " and ".join(map(str, check_markers.requests(path.parent)))
        raise Corruption(
            f"{error} (without {mark} it starts, until it meets this again)"
        ) from error


def check_running(directory: Path, on_progress: Callable[[], object] = lambda: None) -> None:
    """Verify every record of a live catalog, and their sum, in one view.

    Raises: Corruption, Unavailable, LmdbError.
    """
    with closing(CatalogReader(directory)) as reader, reader.view() as view:
        check_sum(view, directory, on_progress=on_progress)


def main() -> int:
    """Run the check and return the exit code."""
    try:
        match sys.argv[1:]:
            case ["--copy", file]:
                lower_priority(10)  # A large catalog takes minutes, and clients have priority.
                verify_snapshot(file, ProgressSender(sys.stdout.fileno()).send)
            case ["--running", directory, *descriptors]:
                for descriptor in descriptors:
                    anchor_to(directory, int(descriptor))
                check_running(Path(directory), ProgressSender(sys.stdout.fileno()).send)
            case ["--start", directory, serves]:
                progress = ProgressSender(sys.stdout.fileno())
                code, answer = probe_outcome(directory, progress.send, will_serve=serves == "1")
                sys.stdout.buffer.write(answer)
                return code
            case [directory]:
                probe(directory)
            case _:
                sys.stderr.write(
                    "usage: python -m sos.catalog.integrity.probe "
                    "DIR | --copy FILE | --running DIR [FD]\n"
                )
                return EXIT_DAMAGE
    except NewerFormat as error:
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
