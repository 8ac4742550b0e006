"""DATA/region, in which `sos restore` records the cluster's region if it is not the default."""

import os
from typing import Final

from sos.config.parsers import REGION

FILE_NAME: Final = "region"
_FILE_BYTES_MAX: Final = 64


def recorded_region(data: str) -> str | None:
    """The region in the file, or None if there is none. The core checks it against the identity."""
    try:
        with open(os.path.join(data, FILE_NAME), encoding="ascii") as stream:
            return str(REGION.parse(stream.read(_FILE_BYTES_MAX).strip()))
    except OSError, ValueError:
        return None
