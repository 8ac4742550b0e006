"""Finds the certificates in MinIO's ``--certs-dir``."""

import os
import re
import ssl
from pathlib import Path
from typing import Final

from sos.base.limits import KIB
from sos.cli.minio_variables import Variables
from sos.host.filesystem import lookup
from sos.host.filesystem.user_files import clean_pem, read_file
from sos.host.storage.io_errors import is_disk_fault
from sos.net.trust import context_trusting

# Compose files mount certificates in root's home, because MinIO's image runs as root.
_DEFAULTS: Final = ("~/.minio/certs", "/root/.minio/certs")
_NAMES: Final = ("public.crt", "private.key")
_SUFFIXES: Final = (".crt", ".cer", ".cert", ".der", ".pem", ".key", ".p12", ".pfx")
_AUTHORITY: Final = re.compile(r"(?i)(root[-_]?)?ca([-_]?(bundle|cert|certificates))?\.(crt|pem)")
_HEAD_BYTES: Final = 16 * KIB  # OpenSSL can write a description in front of the PEM block.


def find_pairs(given: str | None, variables: Variables) -> tuple[list[tuple[str, str]], str]:
    """Return the certificate and key paths, default pair first, and a reason not to serve HTTP.

    The reason is "" unless the directory has certificates only under other names. The reason also
    holds for an existing store, whose mounted files may just have been renamed. Unreadable and
    ignored paths are added to the problems and warnings of ``variables``.
    """
    misnamed = []
    for path in _directories(given):
        try:
            if pairs := _pairs_in(path, variables):
                return pairs, ""
            certbot_folders = lookup.glob(path, "live/*")
            folders = (path, *_possible_subfolders(path), *certbot_folders)
            misnamed += [(path, file) for folder in folders for file in _tls_files(folder)]
        except OSError as error:
            is_denied = given and type(error) is PermissionError
            if os.path.lexists(path) or is_denied or is_disk_fault(error):
                variables.problems.append(f"--certs-dir {error.filename}: {error.strerror}")
    if misnamed:
        path, file = misnamed[0]
        return [], (
            f"--certs-dir has {file}, but HTTPS needs public.crt and private.key in {path}: rename "
            "or link the files. For HTTP, move them away, or give an empty directory as --certs-dir"
        )
    if given and not os.path.isdir(_directories(given)[0] / "CAs"):
        variables.drop(f"--certs-dir {given} has no public.crt, and is unused")
    return [], ""


def find_authorities(given: str | None, variables: Variables) -> tuple[str, ...]:
    """Return the PEM text of each certificate file below the folder CAs, and warn about others."""

    def report(error: OSError) -> None:
        if os.path.lexists(error.filename):
            variables.drop(f"{error.filename} is ignored: {error.strerror}")

    paths = {
        folder / name
        for directory in _directories(given)
        for folder, _, names in (directory / "CAs").walk(on_error=report)
        for name in names
    }
    found = []
    for path in sorted(filter(os.path.isfile, paths)):  # Opening a pipe would block.
        try:
            if pem := clean_pem(read_file(str(path))).decode("ascii", "ignore"):
                context_trusting(pem)
                found.append(pem)
        except ssl.SSLError:
            variables.drop(f"{path} is ignored: it holds no PEM certificate")
        except ValueError as error:
            variables.drop(f"{path} is ignored: {error}")
    return tuple(found)


def _directories(given: str | None) -> list[Path]:
    names = [given] if given else _DEFAULTS
    return [Path(os.path.abspath(os.path.expanduser(name))) for name in names]


def _pairs_in(directory: Path, variables: Variables) -> list[tuple[str, str]]:
    """Return the default pair and the pairs of the subfolders, or [] without a default pair.

    Ignored folders are added to the warnings of ``variables``. Raises: OSError.
    """
    if set(_NAMES).isdisjoint(os.listdir(directory)):
        return []
    folders = [directory]
    for folder in filter(_tls_files, _possible_subfolders(directory)):
        if all(os.path.exists(folder / name) for name in _NAMES):
            folders.append(folder)
        else:
            variables.drop(f"{folder} is ignored: it needs public.crt and private.key")
    return [(str(folder / _NAMES[0]), str(folder / _NAMES[1])) for folder in folders]


def _possible_subfolders(directory: Path) -> list[Path]:
    """Return the entries that may hold a pair. Files are included, and yield no ``_tls_files``."""
    # Kubernetes keeps the files of a mounted secret in folders that start with two dots.
    names = sorted(name for name in os.listdir(directory) if not name.startswith(".."))
    return [directory / name for name in names if name != "CAs"]


def _tls_files(folder: Path) -> list[Path]:
    """Return the files that may be a server's certificate or key."""
    paths = (path for path in lookup.glob(folder, "*") if not _AUTHORITY.fullmatch(path.name))
    return sorted(
        path for path in paths if path.suffix.lower() in _SUFFIXES or _has_pem_certificate(path)
    )


def _has_pem_certificate(path: Path) -> bool:
    if not os.path.isfile(path):  # Opening a pipe would block.
        return False
    try:
        with path.open("rb") as file:
            return b"-----BEGIN CERTIFICATE-----" in file.read(_HEAD_BYTES)
    except OSError:
        return False
