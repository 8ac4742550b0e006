"""Keeps the authority and the server certificate of ``--https`` in files."""

import os
from collections.abc import Sequence
from contextlib import suppress
from datetime import datetime
from pathlib import Path

from sos.base.crypto.certificate_authority import CertifiedKey, new_authority
from sos.host.filesystem.lookup import name_exists
from sos.host.storage.atomic_file import write_file
from sos.host.storage.disk import OwnerPreservingDisk


class AuthorityNotValid(ValueError):
    """The clock is outside the authority's lifetime. More often than not, the clock is wrong."""


class Authority:
    """Issues server certificates. The methods raise OSError or FatalStop."""

    def __init__(self, path: str, now: datetime, hosts: Sequence[str] = ()) -> None:
        """Load the authority, or create it for ``hosts`` if ``path`` does not exist.

        Raises: ValueError. An unusable authority is never replaced, because clients trust it.
        """
        self._now = now
        if not name_exists(path):
            write_pem(path, new_authority(now, hosts).secret_pem())
        self._pair = CertifiedKey.parse(Path(path).read_bytes(), path)
        if not self._pair.is_valid(now, now):
            raise AuthorityNotValid(
                f"{path} is not valid on {now:%F}, the date of this machine's clock"
            )

    def may_sign(self, host: str) -> bool:
        return self._pair.may_sign(host)

    def publish(self, path: str) -> None:
        """Write the authority's certificate without its key."""
        pem = self._pair.public_pem()
        if not os.path.exists(path) or Path(path).read_bytes() != pem:
            write_pem(path, pem)
            os.chmod(path, 0o644)  # A copy in a system's trust store must be readable by all.

    def ensure_issued(self, path: str, hosts: Sequence[str]) -> bool:
        """Issue a certificate for ``hosts`` unless ``path`` has a current one. True if issued."""
        with suppress(FileNotFoundError, ValueError):
            old = CertifiedKey.parse(Path(path).read_bytes(), path)
            if old.is_current(self._pair, hosts, self._now):
                return False
        write_pem(path, self._pair.issue(hosts, self._now).secret_pem())
        return True


def write_pem(path: str, content: bytes) -> None:
    """Replace the file atomically and durably, and create its directory if that is missing."""
    disk = OwnerPreservingDisk()
    directory, name = os.path.split(path)
    if not disk.exists(directory):
        disk.mkdir(directory)
        disk.fsync_directory(os.path.dirname(directory))
    write_file(disk, directory, name, content)
