"""A model of a bucket with snapshots, which stores every state as a whole dictionary."""

from dataclasses import dataclass, field
from typing import NamedTuple

from sos.catalog.schema.model import BlobId, StoredHeaders, Versioning


class Content(NamedTuple):
    etag: str
    size_bytes: int
    blobs: tuple[BlobId, ...]
    headers: StoredHeaders
    tags: tuple[tuple[str, str], ...]
    data_key: bytes | None


State = dict[str, Content]


class Version(NamedTuple):
    is_null: bool
    content: Content | None  # None for a delete marker


class Rollback(NamedTuple):
    snapshot: str
    undo_snapshot: str
    prefix: str


def differences(old: State, new: State, prefix: str = "") -> list[tuple]:
    keys = sorted(key for key in old | new if key.startswith(prefix))
    return [(key, old.get(key), new.get(key)) for key in keys if old.get(key) != new.get(key)]


def listing(state: State, prefix: str, delimiter: str) -> list[tuple]:
    """Return each key with its ETag and size, and each common prefix alone."""
    entries = set()
    for key in filter(lambda key: key.startswith(prefix), state):
        end = key.find(delimiter, len(prefix)) if delimiter else -1
        entries.add((key[: end + 1],) if end >= 0 else (key, *state[key][:2]))
    return sorted(entries)


@dataclass
class ModelBucket:
    name: str
    versioning: Versioning = Versioning.NEVER
    versions: dict[str, list[Version]] = field(default_factory=dict)  # newest first
    snapshots: dict[str, State] = field(default_factory=dict)
    rollback: Rollback | None = None  # It changes nothing until it ends.
    keep_s: int = 0
    # From the opening of the window: a time, and the states that the window may give after it.
    timeline: list[tuple[int, list[State]]] = field(default_factory=list)

    @property
    def state(self) -> State:
        newest = {key: versions[0].content for key, versions in self.versions.items() if versions}
        return {key: content for key, content in newest.items() if content}

    def is_fenced(self, key: str) -> bool:
        return self.rollback is not None and key.startswith(self.rollback.prefix)

    def write(self, key: str, content: Content | None, *, keeps_null: bool = False) -> None:
        is_versioned = self.versioning is not Versioning.NEVER
        is_null = not (self.versioning is Versioning.ENABLED or (is_versioned and keeps_null))
        kept = [one for one in self.versions.get(key, ()) if not (is_null and one.is_null)]
        self.versions[key] = [Version(is_null, content), *kept] if content or is_versioned else []

    def _rolled_back(self) -> State:
        saved = self.snapshots[self.rollback.snapshot]
        outside = {key: one for key, one in self.state.items() if not self.is_fenced(key)}
        return outside | {key: one for key, one in saved.items() if self.is_fenced(key)}

    def end_rollback(self) -> None:
        for key, _, content in differences(self.state, self._rolled_back()):
            self.write(key, content, keeps_null=True)
        self.rollback = None

    def note_time(self, now_ms: int) -> None:
        """Extend the timeline. A time during a rollback may give the state before or after it."""
        states = [self.state]
        if self.rollback:
            states += [self.snapshots[self.rollback.undo_snapshot], self._rolled_back()]
        self.timeline = [*self.timeline, (now_ms, states)] if self.keep_s else []

    def states_at(self, at_ms: int, now_ms: int) -> list[State]:
        """Return the allowed states at the start of a second, or none outside the window."""
        if not self.keep_s or at_ms < max(self.timeline[0][0], now_ms - 1000 * self.keep_s):
            return []
        earlier = [states for time_ms, states in self.timeline if time_ms // 1000 < at_ms // 1000]
        return earlier[-1] if earlier else self.timeline[0][1]

    def blobs(self) -> set[BlobId]:
        """Return the blobs that versions and snapshots need."""
        contents = [one.content for versions in self.versions.values() for one in versions]
        contents += [content for state in self.snapshots.values() for content in state.values()]
        return {blob for content in contents if content for blob in content.blobs}
