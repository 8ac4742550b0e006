"""DATA/minio-settings, in which `sos restore` records the restrictions of a MinIO-mode backup.

The file is a JSON object. Its keys are named like MinIO's variables, without ``MINIO_``.
"""

from collections.abc import Mapping
from pathlib import Path
from typing import Final

import msgspec

from sos.base.errors import ConfigProblems
from sos.config.minio_settings import REGION_VARIABLES
from sos.host.filesystem.lookup import name_exists
from sos.host.storage.atomic_file import write_file
from sos.host.storage.disk import OwnerPreservingDisk

FILE_NAME: Final = "minio-settings"


def restrictions_in(settings: Mapping[str, str]) -> dict[str, str]:
    """Return the part of ``Manifest.minio_settings`` that belongs in the file.

    A backup has no value for a secret, and the region has its own file.
    """
    return {name: text for name, text in settings.items() if text and name not in REGION_VARIABLES}


def record_restrictions(data: str, settings: Mapping[str, str]) -> None:
    """Write the file if ``settings`` have a restriction. Raises: OSError, FatalStop."""
    if restrictions := restrictions_in(settings):
        content = msgspec.json.encode(restrictions) + b"\n"
        write_file(OwnerPreservingDisk(), data, FILE_NAME, content)


def recorded_restrictions(data: str) -> dict[str, str]:
    """Return the content of the file, which is empty if there is none. Raises: ConfigProblems."""
    path = Path(data, FILE_NAME)
    try:
        if not name_exists(path):
            return {}
        return msgspec.json.decode(path.read_bytes(), type=dict[str, str])
    except (OSError, ValueError, msgspec.DecodeError) as error:
        problem = (
            f"cannot read the restored settings in {path} ({error}): repair the file, or set "
            "MINIO_API_CORS_ALLOW_ORIGIN and delete the file"
        )
        raise ConfigProblems([problem]) from error
