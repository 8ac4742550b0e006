"""Checks that a restored store equals a recorded history at one log index.

Each key has one writer, so its changes form a sequence. A response to a PUT carries the exact index
(``x-sos-index``). Other changes are bracketed by the indexes of the responses before and after
them, and a change with an unknown outcome has no upper bound.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

MARKER: Final = "delete marker"


@dataclass(frozen=True, slots=True)
class Version:
    """``content`` is a digest of the body, or MARKER. A lost response leaves the id unknown."""

    version_id: str | None
    content: str

    def matches(self, found: Version) -> bool:
        return self.content == found.content and self.version_id in (None, found.version_id)


@dataclass(frozen=True, slots=True, kw_only=True)
class Change:
    """A write that took effect between two indexes, and the key's versions afterwards."""

    first_index: int
    last_index: float  # Infinite if the write may never have taken effect.
    versions: tuple[Version, ...]  # Newest first.


History = Mapping[str, Sequence[Change]]
State = Mapping[str, Sequence[Version]]


def differences(history: History, state: State, index: int) -> list[str]:
    """Return one line for each key whose versions in ``state`` are impossible at ``index``."""
    problems = []
    for key in sorted({*history, *state}):
        found = state.get(key, ())
        possible = list(_possible_versions(history.get(key, ()), index))
        if not any(_match(expected, found) for expected in possible):
            problems.append(f"{key} at index {index}: found {found}, expected one of {possible}")
    return problems


def _possible_versions(changes: Sequence[Change], index: int) -> Iterator[tuple[Version, ...]]:
    versions: tuple[Version, ...] = ()
    for change in changes:
        if change.first_index > index:
            break
        if change.last_index > index:
            yield versions
        versions = change.versions
    yield versions


def _match(expected: Sequence[Version], found: Sequence[Version]) -> bool:
    return len(expected) == len(found) and all(map(Version.matches, expected, found, strict=True))
