"""The flags of an import, and the command lines that its report suggests."""

from collections.abc import Iterable
from pathlib import Path
from typing import Final

from msgspec import Struct

from sos.base.features import LEVEL
from sos.catalog.schema.buckets.bucket_aspects import IMPORTED_SETTINGS, SETTINGS

OBJECT_ACLS: Final = "object_acls"
IDENTITIES: Final = "identities"
# The values of --replace.
REPLACEABLE: Final = (
    *(SETTINGS[setting].name for setting in IMPORTED_SETTINGS),
    OBJECT_ACLS,
    IDENTITIES,
)


class Options(Struct, frozen=True, kw_only=True):
    """The flags of `sos import`. Without ``buckets``, all buckets of the source are imported."""

    buckets: tuple[str, ...] = ()
    account: str | None = None
    allow_empty: bool = False
    allow_more_open: bool = False
    allow_namesakes: bool = False
    decrypt: bool = False
    delete: bool = False
    dry_run: bool = False
    identities: bool = False
    recheck: bool = False
    replace: tuple[str, ...] = ()
    verify: bool = False
    deep: bool = False
    parallel: int = 32
    minio_policies: bool = False
    event_rules: bool = False  # No flag: only the conversion of a MinIO volume sets it.
    level: int = LEVEL  # No flag: the store's feature level, which limits those rules.
    skip_unreadable: bool = False
    drops_leading_slash: bool = False
    version_map: Path | None = None
    has_into: bool = False  # The operator chose the bucket for a folder, which has no settings.
    # The command with the flags that select both stores and the form of the copy. It has no flag
    # that deletes or skips anything. A conversion has no such command.
    command: str = ""

    def command_for(
        self, bucket: str, replaced: Iterable[str] = (), *, allows_more_open: bool = False
    ) -> str:
        """Return the command that imports one bucket, and replaces some of its settings."""
        words = [self.command] if self.has_into else [self.command, "--bucket", bucket]
        names = dict.fromkeys((*self.replace, *replaced))
        words += [f"--replace {name}" for name in names if name != IDENTITIES]
        if allows_more_open or self.allow_more_open:
            words.append("--allow-more-open")
        return " ".join(words)
