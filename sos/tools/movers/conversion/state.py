"""Reads and writes the conversion's files on each drive, and detects when MinIO last ran."""

import os
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Final

import msgspec
from msgspec import Struct, field

from sos.base.errors import FatalStop, StartRefused
from sos.base.limits import MIB
from sos.base.text.redaction import repr_without
from sos.config.drive_paths import (
    CONVERSION_LOSSES,
    CONVERSION_NAME,
    CONVERSION_RECORD,
    CONVERTED_ELSEWHERE,
    STORE_NAME,
    UNFINISHED_CONVERSION,
    has_store,
)
from sos.host.filesystem import files, lookup
from sos.host.storage.atomic_file import decode_document, encode_document, write_file
from sos.host.storage.disk import SystemDisk
from sos.host.storage.io_errors import is_disk_fault
from sos.minio.volume.drives import is_drive
from sos.minio.volume.model import SYSTEM_BUCKET
from sos.node.drives.files import Inspector, read_record

VERSION_MAP_NAME: Final = "version-ids.jsonl"
LOSSES_NAME: Final = Path(CONVERSION_LOSSES).name
MANIFEST_PREFIX: Final = "copied-"  # The id of the cluster that received the copy follows.
_RECORD_NAME: Final = Path(CONVERSION_RECORD).name
_README_NAME: Final = "README"
_README: Final = f"""\
SOS has converted a volume of MinIO into this store. The folder .sos holds every later write.

Version ids changed: {VERSION_MAP_NAME} maps the old ones to the new ones.
{LOSSES_NAME} lists the losses that were accepted.

To free the space of MinIO's files, run `sos minio cleanup` with the drives of `sos minio server`.
It deletes only what SOS has copied and verified, and lists what it keeps. Try --dry-run first.
Do not delete MinIO's folders by hand: they may hold the only copy of a file.
""".encode()


class Record(Struct, frozen=True, kw_only=True):
    """MinIO's volume as SOS last read it. Each drive has a copy: see ``newest_record``."""

    revision: int = 0
    activity_ns: tuple[int, ...] = ()  # ``last_activity_ns`` of each drive
    digests: dict[str, int] = {}  # See ``review.Digests``.
    folders: tuple[str, ...] = ()  # Each folder that has ever been a bucket of MinIO.
    is_all_carried: bool = False  # The conversion lost nothing, and MinIO has added nothing since.
    has_cleanup_begun: bool = False  # If so, the store may hold the only copy of an object.
    # The MinIO subsystem that authenticated or authorized requests in place of MinIO's stored
    # identities, or "" if there was none. It is None in a record of 0.8.0.
    authority: str | None = None
    # See ``Request.carried_settings``.
    settings: dict[str, str] = {}

    __repr__ = repr_without("settings")

    def has_seen(self, activity_ns: Iterable[int]) -> bool:
        """Whether this record has all these activity times, so MinIO has not run since.

        The time 0 belongs to a drive without MinIO's files, which shows no activity.
        """
        return set(activity_ns) <= {0, *self.activity_ns}


class DriveState(Struct, frozen=True, kw_only=True):
    """What one drive's files show. The defaults describe an empty or unreadable drive."""

    has_own_store: bool = False  # The path itself is a data directory.
    has_inner_store: bool = False  # The folder ``.sos`` has a store or a conversion's record.
    # The drive has the marker of a conversion onto other drives. A cleanup keeps that marker.
    is_converted_elsewhere: bool = False
    store_id: str = ""  # Only a store on several drives has one.
    # The drive has the marker of an unfinished conversion. The conversion may still have finished
    # on other drives, so ``finished_drives`` decides.
    is_unfinished: bool = False
    has_seen_end: bool = False  # This drive records that the conversion has finished.
    has_disk_fault: bool = False  # The drive may hold a store that the other fields do not show.
    activity_ns: int = 0
    record: Record = field(default_factory=Record)
    results: tuple[str, ...] = ()  # The names of the files that the conversion leaves.


def own_files(volume: str) -> Path:
    return Path(volume, STORE_NAME, CONVERSION_NAME)


def read_state(volume: str) -> DriveState:
    store = os.path.join(volume, STORE_NAME)
    record = Record()
    names = []
    drive = None
    has_disk_fault = False
    try:
        names = os.listdir(own_files(volume))
        content = (own_files(volume) / _RECORD_NAME).read_bytes()
        record = msgspec.convert(decode_document(content), Record)
    except (OSError, ValueError, msgspec.ValidationError) as error:
        has_disk_fault = is_disk_fault(error)
    has_own_store = has_inner_store = is_elsewhere = False
    try:
        has_own_store = has_store(volume)
        has_inner_store = has_store(store)
        is_elsewhere = lookup.name_exists(os.path.join(volume, CONVERTED_ELSEWHERE))
        is_drive(Path(volume))  # A fault here would make MinIO's drive look empty.
    except OSError as error:
        if not is_disk_fault(error):
            raise
        has_disk_fault = True
    with suppress(OSError, FatalStop):
        drive = read_record(store)
    is_unfinished = Path(UNFINISHED_CONVERSION).name in names
    return DriveState(
        has_own_store=has_own_store,
        has_inner_store=bool(record.revision) or has_inner_store,
        is_converted_elsewhere=is_elsewhere,
        store_id=drive.layout.store_id if drive else "",
        is_unfinished=is_unfinished,
        # A conversion writes the marker before its first record, so a record without a marker means
        # that it has finished. The README proves the same even beside a marker, which release 0.7.0
        # could write again after the end.
        has_seen_end=_README_NAME in names or (record.revision > 0 and not is_unfinished),
        has_disk_fault=has_disk_fault,
        activity_ns=last_activity_ns(volume),
        record=record,
        results=tuple(filter(_is_result, names)),
    )


def _is_result(name: str) -> bool:
    return name in (VERSION_MAP_NAME, LOSSES_NAME) or name.startswith(MANIFEST_PREFIX)


def read_states(volumes: Sequence[str], inspector: Inspector) -> dict[str, DriveState]:
    if len(volumes) == 1:
        return {volumes[0]: read_state(volumes[0])}
    return inspector.ask(volumes, read_state, DriveState())  # One of several drives may hang.


def finished_drives(states: Mapping[str, DriveState]) -> dict[str, DriveState]:
    """Return the drives that record a finished conversion, after which clients may have written.

    One such drive is proof enough. A drive is ignored if it belongs to another store than most
    drives do, because its record describes another conversion.
    """
    counts = Counter(state.store_id for state in states.values() if state.store_id)
    largest = max(counts.values(), default=0)
    return {
        volume: state
        for volume, state in states.items()
        if state.has_seen_end and counts[state.store_id] == largest
    }


def newest_record(states: Mapping[str, DriveState]) -> Record:
    """Return the highest revision among the finished drives, or among all if none is finished."""
    records = (state.record for state in (finished_drives(states) or states).values())
    return max(records, key=lambda record: record.revision)


def last_activity_ns(volume: str) -> int:
    """Return when MinIO last ran on the drive, or 0 if the drive is not MinIO's.

    MinIO writes to its ``tmp`` folder when it starts, and then at intervals: see ``watch``.
    """
    system = Path(volume, SYSTEM_BUCKET)
    latest = 0
    with suppress(OSError):
        latest = max((system / "format.json").stat().st_mtime_ns, 1)
        for path in (system / "tmp", *(system / "tmp").iterdir()):
            latest = max(latest, path.lstat().st_mtime_ns)
    return latest


# --- writing: each function raises OSError or FatalStop -------------------------------------------
@contextmanager
def exclusive(volumes: Iterable[str]) -> Iterator[None]:
    """Lock the drives against a second conversion or cleanup. Raises: StartRefused."""
    with ExitStack() as stack:
        for volume in volumes:
            descriptor = files.open_for_lock(own_files(volume))
            stack.callback(os.close, descriptor)
            try:
                files.lock(descriptor)
            except BlockingIOError:
                message = f"another conversion or cleanup is running on {volume}: wait for its end"
                raise StartRefused(message) from None
        yield


def write_record(record: Record, volume: str) -> None:
    write_own_file(volume, _RECORD_NAME, [encode_document(msgspec.to_builtins(record))])


def mark_unfinished(volume: str) -> None:
    write_own_file(volume, Path(UNFINISHED_CONVERSION).name, [])


def mark_finished(volume: str) -> None:
    """Remove the marker of an unfinished conversion, and write the README.

    A README with another text is replaced, because it may advise deleting MinIO's folders by hand.
    """
    with suppress(FileNotFoundError):
        Path(volume, STORE_NAME, UNFINISHED_CONVERSION).unlink()
        SystemDisk().fsync_directory(str(own_files(volume)))
    readme = own_files(volume) / _README_NAME
    if not lookup.exists(readme) or readme.read_bytes() != _README:
        write_own_file(volume, _README_NAME, [_README])


def mark_source(source: str) -> None:
    """Mark one of MinIO's drives as converted onto other drives."""
    text = b"SOS has converted this volume onto other drives, and must not convert it again.\n"
    write_file(SystemDisk(), source, CONVERTED_ELSEWHERE, text)


def copy_own_file(name: str, *, source: str, target: str) -> None:
    with (own_files(source) / name).open("rb") as file:
        write_own_file(target, name, iter(partial(file.read, MIB), b""))


def make_own_folder(volume: str) -> Path:
    directory = own_files(volume)
    for path in (directory.parent, directory):
        path.mkdir(0o700, exist_ok=True)
        SystemDisk().fsync_directory(str(path.parent))
    return directory


def write_own_file(volume: str, name: str, chunks: Iterable[bytes]) -> None:
    """Replace a file of any size atomically and durably."""
    directory = make_own_folder(volume)
    temporary = directory / f".{name}.partial"
    temporary.unlink(missing_ok=True)
    try:
        with temporary.open("xb") as file:
            files.set_owner(file.fileno(), directory.stat())  # Root may run the cleanup.
            file.writelines(chunks)
            file.flush()
            files.sync(file.fileno())
        files.replace(temporary, directory / name)
    finally:
        temporary.unlink(missing_ok=True)
    SystemDisk().fsync_directory(str(directory))
