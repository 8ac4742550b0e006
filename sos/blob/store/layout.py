"""The layout of the blob directory.

- ``00`` .. ``ff``: one file per blob, named by the id in hex, under the id's last byte. A
  replica whose name is taken by a file with a damaged inode is called ``ID.new``.
- ``tmp/TOKEN/``: files that one process is writing or unlinking. The process holds
  ``tmp/TOKEN.lock`` while it lives.
- ``begun/``: partial downloads (``partial``).
- ``quarantine/``: corrupt replicas (``quarantine``).
- ``pins/``: the pins of readers (``sos.blob.rpc.pins``), and the file ``probe`` of test writes.

The 256 directories are created at formation, because creating one on demand would add an fsync of
its parent to a write. Two levels (65,536 directories) would cost seconds and 258 MiB.
"""

from contextlib import closing
from typing import Final

from sos.base.errors import FatalStop
from sos.blob.store.format import BLOB_ID_BYTES
from sos.catalog.schema.model import BlobId
from sos.host.storage.disk import SystemDisk
from sos.host.storage.disk_interface import Disk
from sos.host.storage.io_errors import is_disk_fault, is_no_space

TEMPORARY: Final = "tmp"
QUARANTINE: Final = "quarantine"
PINS: Final = "pins"
BEGUN: Final = "begun"
SECOND_SUFFIX: Final = ".new"
FAN_OUT: Final = tuple(f"{number:02x}" for number in range(256))
_NAME_LENGTH: Final = 2 * BLOB_ID_BYTES


def prepare_directories(directory: str, disk: Disk | None = None) -> None:
    """Create and fsync all subdirectories of ``directory``. This is idempotent.

    Raises: OSError, DiskFull, FatalStop.
    """
    disk = disk or SystemDisk()
    for name in (TEMPORARY, QUARANTINE, PINS, BEGUN, *FAN_OUT):
        path = f"{directory}/{name}"
        if not disk.exists(path):
            disk.mkdir(path)
    disk.fsync_directory(directory)


def write_test_file(disk: Disk, path: str) -> None:
    """Make a synced write in the blob directory ``path``. Raises: OSError, FatalStop.

    The file is in a subdirectory, which an empty mount point lacks. A full disk is not a failure.
    """
    name = f"{path}/{PINS}/probe"
    try:
        file = disk.open(name, writable=True) if disk.exists(name) else disk.create(name)
        with closing(file):
            file.pwrite(b"\n", 0)
            file.fsync()
    except (OSError, FatalStop) as error:
        if not is_no_space(error) and not is_no_space(error.__cause__):
            raise


def is_present(disk: Disk, path: str) -> bool:
    """Whether ``path`` in a blob directory exists. Raises: OSError for a resource shortage.

    A file with a corrupt inode counts as missing, so that resync repairs the replica, and the other
    blobs of a batch still get their answers.
    """
    try:
        return disk.exists(path)
    except OSError as error:
        if is_disk_fault(error):
            return False
        raise


def blob_directory(directory: str, blob_id: BlobId) -> str:
    """Return the directory that holds the file of ``blob_id``."""
    assert len(blob_id) == BLOB_ID_BYTES
    return f"{directory}/{FAN_OUT[blob_id[-1]]}"


def blob_path(directory: str, blob_id: BlobId) -> str:
    """Return the path of the file of ``blob_id``."""
    return f"{blob_directory(directory, blob_id)}/{blob_id.hex()}"


def blob_paths(directory: str, blob_id: BlobId) -> tuple[str, str]:
    """Return both paths that the file of ``blob_id`` may have, the usual one first."""
    path = blob_path(directory, blob_id)
    return path, path + SECOND_SUFFIX


def blob_id_of_name(name: str) -> BlobId | None:
    """Parse a file name as a blob id. Return None for any other name."""
    name = name.removesuffix(SECOND_SUFFIX)
    if len(name) != _NAME_LENGTH or name != name.lower():
        return None
    try:
        blob_id = bytes.fromhex(name)
    except ValueError:
        return None
    return BlobId(blob_id) if len(blob_id) == BLOB_ID_BYTES else None  # ``fromhex`` skips spaces.
