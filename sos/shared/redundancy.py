"""Erasure schemes, the write quorum and the limits of the placement settings. Pure."""

import re
from collections.abc import Sequence
from typing import Final, NamedTuple, Protocol

FRAGMENTS_MAX: Final = 32  # Of one blob.
ERASURE_AFTER_DEFAULT_S: Final = 600
AWAY_MAX_S: Final = 365 * 24 * 3600


class Scheme(NamedTuple):
    """An erasure code. Any ``data`` of a blob's ``total`` fragments restore the blob."""

    data: int
    parity: int

    @property
    def total(self) -> int:
        return self.data + self.parity

    @property
    def is_valid(self) -> bool:
        return self.data >= 2 and self.parity >= 1 and self.total <= FRAGMENTS_MAX

    def __str__(self) -> str:
        return f"{self.data}+{self.parity}"


def parse_scheme(text: str) -> Scheme | None:
    """Return the scheme that ``text`` names, or None for "off". Raises: ValueError."""
    if text == "off":
        return None
    if not (found := re.fullmatch(r"([0-9]{1,9}) ?\+ ?([0-9]{1,9})", text)):
        raise ValueError("expected the numbers of data and parity fragments, such as 4+2, or off")
    if not (scheme := Scheme(int(found[1]), int(found[2]))).is_valid:
        raise ValueError(
            f"a scheme has at least 2 data fragments and 1 parity fragment, and at most "
            f"{FRAGMENTS_MAX} in all"
        )
    return scheme


class ListedMember(Protocol):
    """A member of the list, or its row in a census or a status."""

    @property
    def node(self) -> str: ...

    @property
    def leaving(self) -> bool: ...


def write_quorum(members: Sequence[ListedMember], replicas: int | None) -> int:
    """Return how many non-leaving members must hold a new blob.

    That is a majority of ``replicas``, or all non-leaving members if those are fewer. With None it
    is a majority of all members, and a leaving member counts toward the size of that majority.
    """
    staying = sum(not member.leaving for member in members)
    majority = (replicas or len(members)) // 2 + 1
    return max(1, min(majority, staying))
