"""Finds the certificates in MinIO's ``--certs-dir``."""

from __future__ import annotations

import os
import re
from pathlib import Path
from typing import Final

from sos.base.limits import KIB
from sos.cli.minio_variables import Variables
from sos.host.filesystem import lookup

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
    for directory in map(os.path.expanduser, [given] if given else _DEFAULTS):
        path = Path(os.path.abspath(directory))
        try:
            if pairs := _pairs_in(path, variables):
                return pairs, ""
            certbot_folders = lookup.glob(path, "live/*")
            folders = (path, *_possible_subfolders(path), *certbot_folders)
            misnamed += [(path, file) for folder in folders for file in _tls_files(folder)]
        except OSError as error:
            if os.path.lexists(directory) or (given and type(error) is PermissionError):
                variables.problems.append(f"--certs-dir {error.filename}: {error.strerror}")
    if misnamed:
        path, file = misnamed[0]
        return [], (
            f"--certs-dir has {file}, but HTTPS needs public.crt and private.key in {path}: rename "
            "or link the files. For HTTP, move them away, or give an empty directory as --certs-dir"
        )
    if given:
        variables.drop(f"--certs-dir {given} has no public.crt, and is unused")
    return [], ""


def _pairs_in(directory: Path, variables: Variables) -> list[tuple[str, str]]:
    """Return the default pair and the pairs of the subfolders, or [] without a default pair.

    Ignored folders are added to the warnings of ``variables``. Raises: OSError.
    """
    if any(lookup.glob(directory, "CAs/*")):
        variables.drop(f"{directory}/CAs is ignored: set SSL_CERT_FILE instead")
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
