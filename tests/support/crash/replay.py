"""Builds the crash states of a recording on an in-memory file system and recovers each one."""

import random
import re
import shutil
import tempfile
import time
from collections import Counter
from collections.abc import Collection, Iterable, Iterator
from copy import replace
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from tests.support.crash.enumeration import Directory, State
from tests.support.crash.recording import Operation
from tests.support.crash.recovery import ANY_SIZE, Promises
from tests.support.crash.repeated_crash import states_of_recovery
from tests.support.crash.stage import Stage, Worker
from tests.support.progress import Progress

PATHS: Final = (
    *("first_start", "put", "segments", "multipart", "delete"),
    *("vote", "resync", "snapshot", "install", "arrival", "erasure", "members"),
)
_SECOND_START_SHARE: Final = 0.1  # The share of states on which the node is started twice.
_SECOND_CRASH_SHARE: Final = 0.01  # The share of states whose recovery crashes too.
# Recoveries per recording. They are batched because the program takes a second to load.
_SECOND_CRASH_BATCH: Final = 50


@dataclass(slots=True)
class RecoveryResults:
    """The results of recovering the crash states of a recording."""

    states: Counter[str] = field(default_factory=Counter)  # Counted by write path.
    kinds: Counter[str] = field(default_factory=Counter)
    # Maps each problem to the states that showed it.
    problems: dict[str, list[str]] = field(default_factory=dict)
    # Keys of the distinct states. One state may be tested under several sets of promises.
    keys: set[bytes] = field(default_factory=set)
    is_whole: bool = False  # Whether all states were tested within the time limit.

    @property
    def count(self) -> int:
        return self.states.total()


class Enumeration:
    """The crash states of a recording in order, each with its node's promises up to then."""

    def __init__(
        self, operations: Iterable[Operation], *, share: float, seed: int, paths: Collection[str]
    ) -> None:
        """Sample the fraction ``share`` of the states of ``paths`` at random."""
        self._paths = paths
        self._share = share
        self._operations = operations
        self._rng = random.Random(seed)
        self._directories: dict[str, Directory] = {}
        self._promises: dict[str, Promises] = {}
        self.path = ""
        self._watched: frozenset[str] = frozenset()

    def __iter__(self) -> Iterator[tuple[str, State, Promises]]:
        """Yield (path, state, promises), skipping repeats of a state under the same promises."""
        # The values keep the objects alive, so that their ``id`` is not reused.
        seen: dict[tuple[bytes, int], Promises] = {}
        for operation in self._operations:
            for node, state in self._next(operation):
                promises = self._promises[node]
                key = (state.key, id(promises))
                if key not in seen:
                    seen[key] = promises
                    yield self.path, state, promises

    def _next(self, operation: Operation) -> Iterator[tuple[str, State]]:
        if operation.kind == "mark":
            words = operation.other.split()
            yield from self._on_marker(words)
            return
        node, _, rest = operation.path.partition("/")
        if not rest and operation.kind != "sync":
            if node not in self._promises:
                self._directories[node], self._promises[node] = Directory(), Promises(node=node)
            return
        directory = self._directories.get(node)
        if directory is None:
            return  # The node's machine was wiped.
        is_watched = node in self._watched
        if is_watched and operation.kind == "sync":
            yield from self._sampled(node)
        directory.replay(operation.inside())
        if is_watched and operation.kind != "sync" and self._rng.random() < self._share:
            yield node, directory.current_state()

    def _sampled(self, node: str) -> Iterator[tuple[str, State]]:
        for make in self._directories[node].states(self._rng):
            if self._rng.random() < self._share:
                yield node, make()

    def _on_marker(self, words: list[str]) -> Iterator[tuple[str, State]]:
        """Process a marker. Every later state must keep the promise that it records."""
        match words:
            case ["path", path, *nodes]:
                self.path, self._watched = path, frozenset(nodes if path in self._paths else ())
                for directory in self._directories.values():
                    directory.disk.write_back()
            case ["wiped", node]:
                self._directories.pop(node)
            case ["formed", node, own]:
                self._promises[node] = replace(self._promises[node], node=own, has_formed=True)
            case ["voted", node, term, candidate]:
                if int(term) >= self._promises[node].term:
                    self._promise(node, term=int(term), voted_for=candidate)
            case ["holds", node, index, term]:
                if int(index) > self._promises[node].holds:
                    self._promise(node, holds=int(index), holds_term=int(term))
            case ["applied", node, index, chain]:
                self._applied(node, int(index), chain)
            case ["named", blob, size, *holders]:
                for node in holders:
                    blobs = {**self._promises[node].blobs, blob: int(size)}
                    self._promise(node, blobs=blobs)
            case ["gained", node, blob]:
                self._promise(node, blobs={**self._promises[node].blobs, blob: ANY_SIZE})
            case ["dropped", node, blob]:
                kept = self._promises[node].blobs
                self._promise(node, blobs={b: size for b, size in kept.items() if b != blob})
            case _:
                raise AssertionError(f"unknown marker: {words}")
        for node in sorted(self._watched & self._directories.keys()):
            if len(words) > 1 and node in words and words[0] != "applied":
                yield from self._sampled(node)

    def _applied(self, node: str, index: int, chain: str) -> None:
        for promises in self._promises.values():
            promises.chains[index] = chain
            promises.committed = max(promises.committed, index)
        if index > self._promises[node].holds:
            self._promise(node, holds=index)

    def _promise(self, node: str, **changes: object) -> None:
        self._promises[node] = replace(self._promises[node], **changes)  # type: ignore[arg-type]


def without_syncs(operations: Iterable[Operation], pattern: str) -> Iterator[Operation]:
    """Yield the recording as if the program never synced the paths that match ``pattern``."""
    for operation in operations:
        if re.search(pattern, operation.path) is None:
            yield operation
        elif operation.kind != "sync":
            yield replace(operation, is_synced=False)


def try_states(
    operations: Iterable[Operation],
    *,
    share: float = 1.0,
    seconds: float = 1e9,
    seed: int = 1,
    paths: Collection[str] = PATHS,
    stops_at_problem: bool = False,
) -> RecoveryResults:
    """Recover a ``share`` of the crash states of ``paths``, for at most ``seconds``.

    For a sample of these recoveries, all crash states of the recovery itself are tested too.
    """
    tried, rng, started = RecoveryResults(), random.Random(seed), time.monotonic()
    base = "/dev/shm" if Path("/dev/shm").is_dir() else None
    home = Path(tempfile.mkdtemp(prefix="sos-states-", dir=base))
    worker, stage = Worker(home), Stage(home / "state")
    progress = Progress()
    again: list[tuple[State, Promises]] = []

    def recoveries(*, at_least: int) -> Iterator[tuple[str, State, Promises]]:
        if len(again) >= at_least:
            yield from (("recovery", *one) for one in states_of_recovery(again, home, rng))
            again.clear()

    def states() -> Iterator[tuple[str, State, Promises]]:
        for one in Enumeration(operations, share=share, seed=seed, paths=paths):
            yield one
            yield from recoveries(at_least=_SECOND_CRASH_BATCH)
        yield from recoveries(at_least=1)
        tried.is_whole = True

    try:
        for path, state, promises in states():
            if time.monotonic() - started > seconds or (stops_at_problem and tried.problems):
                break
            stage.materialize(state)
            problem = worker.recover(stage.root, promises, twice=rng.random() < _SECOND_START_SHARE)
            tried.states[path] += 1
            tried.kinds[state.kind] += 1
            tried.keys.add(state.key)
            if problem:
                tried.problems.setdefault(problem.replace(str(stage.root), "DIR"), []).append(
                    f"{path}, {state.kind}, state {tried.count}"
                )
            elif path != "recovery" and rng.random() < _SECOND_CRASH_SHARE:
                # Copy the promises, because the commit index advances later.
                again.append((state, replace(promises)))
            progress.report(lambda: f"{tried.count} states, {len(tried.problems)} problems")
    finally:
        worker.close()
        shutil.rmtree(home)
    return tried
