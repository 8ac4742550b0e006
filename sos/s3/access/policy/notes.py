"""The notes that a stored policy keeps among the bindings of its principals. Pure."""

from collections.abc import Mapping
from typing import Final

from msgspec import Struct

# The key of a note is a prefix and a subject. Notes sort before the ARNs.
_NAMES: Final = "!name:"
_ACCOUNT: Final = "!account:"
_IDENTITY: Final = "!id:"
_ORIGINAL: Final = "!was:"
_FIRST_OWNER: Final = "!owner"
_AWS_AUDIENCE: Final = "sos:level16"  # This note has no subject.


def aws_audience_note() -> dict[str, str]:
    """Return the bindings that give the key ``:oaud`` its meaning in a stored trust policy."""
    return {_AWS_AUDIENCE: ""}


def predates_aws_audience(bindings: Mapping[str, str]) -> bool:
    """Return whether a stored trust policy has the meaning that it had before level 16.

    A new policy has no bindings yet, and gets the current meaning.
    """
    return bool(bindings) and _AWS_AUDIENCE not in bindings


class Notes(Struct, kw_only=True):
    """The facts that a policy from another cluster needs besides its text."""

    # Maps a reference to the ``names_of`` that it restricts, joined by spaces.
    names: dict[str, str] = {}
    # Maps the canonical id of an account that this cluster lacks to the account's name.
    accounts: dict[str, str] = {}
    # Maps a unique id that this cluster lacks to its ARN, or to "" if the identity was deleted.
    identities: dict[str, str] = {}
    # Maps a confirmed grant to the grant that it replaced. Both are a unique id, a space and a
    # reference.
    originals: dict[str, str] = {}
    first_owner: str | None = None  # The canonical id of the bucket's first owner, if it changed.

    @classmethod
    def among(cls, bindings: Mapping[str, str]) -> Notes:
        def under(prefix: str) -> dict[str, str]:
            keys = (key for key in bindings if key.startswith(prefix))
            return {key.removeprefix(prefix): bindings[key] for key in keys}

        return cls(
            names=under(_NAMES),
            accounts=under(_ACCOUNT),
            identities=under(_IDENTITY),
            originals=under(_ORIGINAL),
            first_owner=bindings.get(_FIRST_OWNER),
        )

    def as_bindings(self) -> dict[str, str]:
        bindings = {} if self.first_owner is None else {_FIRST_OWNER: self.first_owner}
        bindings |= {_NAMES + text: names for text, names in self.names.items()}
        bindings |= {_ACCOUNT + account: name for account, name in self.accounts.items()}
        bindings |= {_IDENTITY + unique_id: arn for unique_id, arn in self.identities.items()}
        return bindings | {_ORIGINAL + new: old for new, old in self.originals.items()}
