"""A second power loss during recovery: records a node's start and enumerates its crash states.

The recorded program is ``python -m tests.support.crash.repeated_crash DIR``. It starts a node on
each ``DIR/N`` and checks the promises in ``DIR/N.json``.
"""

import random
import sys
import tempfile
from collections.abc import Iterator, Sequence
from copy import replace
from itertools import groupby
from pathlib import Path

from tests.support.crash.enumeration import Directory, State
from tests.support.crash.recording import record
from tests.support.crash.recovery import Promises, recover
from tests.support.crash.stage import Stage


def states_of_recovery(
    crashed: Sequence[tuple[State, Promises]], home: Path, rng: random.Random
) -> Iterator[tuple[State, Promises]]:
    """Yield each distinct state that a crash during recovery from ``crashed`` can leave.

    Recovery must succeed on every state in ``crashed``.
    """
    with tempfile.TemporaryDirectory(dir=home) as temporary:
        nodes = Path(temporary) / "nodes"
        nodes.mkdir()
        for number, (state, promises) in enumerate(crashed):
            Stage(nodes / str(number)).materialize(state)
            (nodes / f"{number}.json").write_text(promises.as_json())
        operations = record("tests.support.crash.repeated_crash", nodes, Path(temporary) / "calls")
    for name, own in groupby(operations, key=lambda operation: operation.path.partition("/")[0]):
        first, promises = crashed[int(name)]
        directory, seen = Directory.after(first), {first.key}
        found: list[State] = []
        for operation in own:
            if operation.kind == "sync":
                found += [make() for make in directory.states(rng)]
            directory.replay(operation.inside())
            if operation.kind != "sync":
                found.append(directory.current_state())
        found += [make() for make in directory.states(rng)]
        for state in found:
            if state.key not in seen:
                seen.add(state.key)
                yield replace(state, kind="twice"), promises


def main() -> None:
    for promises_file in sorted(Path(sys.argv[1]).glob("*.json")):
        recover(str(promises_file.with_suffix("")), Promises.from_json(promises_file.read_text()))


if __name__ == "__main__":
    main()
