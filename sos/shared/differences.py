"""How a command reports a bucket's protection, and where it differs from its original's. Pure."""

from collections.abc import Iterable, Mapping, Sequence
from enum import Enum
from typing import Final

from msgspec import Struct


class Consequence(Enum):
    """What a difference means for the data. The values appear in JSON output."""

    MORE_OPEN = "more_open"  # A caller gains access, or data is stored without encryption.
    MORE_DELETABLE = "more_deletable"  # Data can be lost that the original keeps.
    STRICTER = "stricter"  # A request fails that the original accepts, or data is kept longer.
    OTHER = "other"


# The aspect of the rights that cannot be compared with those at a mirror's source.
UNCOMPARED_RIGHTS: Final = "uncompared_rights"
# The aspect of a difference which says that the compared rights are old, so that the source may
# have changed them since.
OUTDATED_RIGHTS: Final = "outdated_rights"
AspectDifference = tuple[str, Consequence, str]  # The aspect, the consequence and the message.


class ProtectionDifference(Struct, frozen=True, kw_only=True):
    """One aspect in which ``bucket`` differs from the bucket that it was made from."""

    bucket: str  # "" if the difference concerns every bucket.
    aspect: str  # The name of a declared setting or other aspect, such as "policy" or "quota".
    consequence: Consequence
    message: str  # What differs, and how to correct it.

    @classmethod
    def from_json(cls, item: Mapping[str, str]) -> ProtectionDifference:
        """Decode ``as_json``. A consequence that a newer release added counts as OTHER."""
        known = {consequence.value: consequence for consequence in Consequence}
        return cls(
            bucket=item["bucket"],
            aspect=item["aspect"],
            consequence=known.get(item["consequence"], Consequence.OTHER),
            message=item["message"],
        )

    @property
    def is_usual_for_mirror(self) -> bool:
        """Whether no mirror carries this, so that it does not fail a mirror's `--strict`."""
        is_omitted = self.aspect in ("versions", "uploads", "history", "object_acls")
        return is_omitted and self.consequence is not Consequence.MORE_OPEN

    def as_json(self) -> dict[str, str]:
        """Return an item of the list ``protection_differences`` in a command's JSON output."""
        return {
            "bucket": self.bucket,
            "aspect": self.aspect,
            "consequence": self.consequence.value,
            "message": self.message,
        }


def describe_readable(prefixes: Sequence[str]) -> str:
    """Return a clause on the prefixes that `sos bucket public` has opened, or "" for none."""
    keys = f"keys that start with {' or '.join(map(repr, prefixes))}"
    return f": everyone can read {'all objects' if '' in prefixes else keys}" if prefixes else ""


def in_bucket(bucket: str, found: Iterable[AspectDifference]) -> list[ProtectionDifference]:
    """Return ``found`` as the differences of ``bucket``."""
    return [
        ProtectionDifference(bucket=bucket, aspect=aspect, consequence=consequence, message=message)
        for aspect, consequence, message in found
    ]
