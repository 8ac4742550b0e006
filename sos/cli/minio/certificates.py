"""Finds the certificates in MinIO's ``--certs-dir``."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

from sos.cli.minio.variables import Variables

# Compose files mount certificates in root's home, because MinIO's image runs as root.
_DEFAULTS: Final = ("~/.minio/certs", "/root/.minio/certs")
_NAMES: Final = ("public.crt", "private.key")
_SUFFIXES: Final = (".crt", ".cer", ".cert", ".der", ".pem", ".key", ".p12", ".pfx")


def find_pairs(given: str | None, variables: Variables) -> list[tuple[str, str]]:
    """Return the default certificate and key, and then those of the subfolders."""
    for directory in map(os.path.expanduser, [given] if given else _DEFAULTS):
        try:
            if pairs := _pairs_in(Path(os.path.abspath(directory)), variables):
                return pairs
        except OSError as error:
            if os.path.lexists(directory) or (given and type(error) is PermissionError):
                variables.problems.append(f"--certs-dir {error.filename}: {error.strerror}")
    if given:
        variables.warnings.append(f"--certs-dir {given} has no public.crt, and is unused")
    return []


def _pairs_in(directory: Path, variables: Variables) -> list[tuple[str, str]]:
    """Raises: OSError."""
    # Kubernetes keeps the files of a mounted secret in folders that start with two dots.
    names = sorted(name for name in os.listdir(directory) if not name.startswith(".."))
    if any(directory.glob("CAs/*")):
        variables.warnings.append(f"{directory}/CAs is ignored: set SSL_CERT_FILE instead")
    subfolders = [directory / name for name in names if name != "CAs"]
    if set(_NAMES).isdisjoint(names):
        if found := [file for each in (directory, *subfolders) for file in _tls_files(each)]:
            variables.doubts.append(
                f"--certs-dir has {found[0]}, but HTTPS needs public.crt and private.key in "
                f"{directory}: rename or link the files. For HTTP, give an empty --certs-dir"
            )
        return []
    folders = [directory]
    for folder in filter(_tls_files, subfolders):
        if all(os.path.exists(folder / name) for name in _NAMES):
            folders.append(folder)
        else:
            variables.warnings.append(f"{folder} is ignored: it needs public.crt and private.key")
    return [(str(folder / _NAMES[0]), str(folder / _NAMES[1])) for folder in folders]


def _tls_files(folder: Path) -> list[Path]:
    return sorted(path for path in folder.glob("*") if path.suffix.lower() in _SUFFIXES)
