"""What the command line gives to a plan, a conversion or a cleanup."""

import os
import shlex
import sys
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager

from msgspec import Struct

from sos.base.reporting.log_text import printable
from sos.base.reporting.priorities import with_priority
from sos.base.text.redaction import repr_without
from sos.config.drive_paths import STORE_NAME
from sos.tools.transfer.meter import Meter


class Request(Struct, frozen=True, kw_only=True):
    """The drives and options of one command. All paths are absolute."""

    volumes: tuple[str, ...]  # The drives that hold the store.
    sources: tuple[str, ...]  # MinIO's drives, which are the same without --convert-from.
    root_user: str
    kms_key: str
    # The display runs in a thread, so no process can be forked while it is open.
    progress: Callable[[], AbstractContextManager[Meter]]
    root_login: str = ""  # USER:PASSWORD, which decrypts old files.
    # The MINIO_* variables that are set, also in the environment file, named without that prefix.
    minio_variables: Mapping[str, str] = {}
    # The keys of MinIO's stored configuration that the store applies, named like those variables.
    carried_settings: Mapping[str, str] = {}
    accept_loss: bool = False
    accept_lost_settings: bool = False
    ignore_minio_writes: bool = False

    __repr__ = repr_without("kms_key", "root_login", "minio_variables", "carried_settings")

    @property
    def stores(self) -> list[str]:
        return [os.path.join(volume, STORE_NAME) for volume in self.volumes]

    @property
    def is_in_place(self) -> bool:
        return self.sources == self.volumes

    @property
    def source_flags(self) -> str:
        return shlex.join(word for path in self.sources for word in ("--convert-from", path))

    def command(self, name: str) -> str:
        """Return a command for the same drives, to be quoted in a message."""
        flags = "" if self.is_in_place else f" {self.source_flags}"
        return f"`sos minio {name} {shlex.join(self.volumes)}{flags}`"


def say(text: str, level: str = "info") -> None:
    sys.stderr.write(with_priority(f"sos: {printable(text)}\n", level, sys.stderr))
