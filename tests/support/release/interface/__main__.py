"""Pins the interface of a release: ``python -m tests.support.release.interface COMMIT``.

The command runs today's scenarios on the package of COMMIT. It replaces the pinned facts by those
that the manual of COMMIT shows. It writes nothing if the release has a route, a command or a
setting that no scenario uses, or if two runs of a scenario differ.

- For ``not observed``: Use the route, IAM action or command in a scenario, with its lists and
  optional fields filled. Add a setting to ``settings.py``.
- For ``depends on timing``: Wait for the state in the scenario. If the state does not last, list
  the field in ``facts.py``.
"""

import subprocess
import sys
import tempfile
from contextlib import closing
from pathlib import Path

import sos
from tests.support.cluster.fork_server import FORK_SERVERS
from tests.support.cluster.nodes import REPOSITORY
from tests.support.cluster.releases import checkout
from tests.support.release.interface.coverage import unobserved
from tests.support.release.interface.facts import pin, pinned, with_implied
from tests.support.release.interface.manual import is_shown, manual_at, names_in
from tests.support.release.interface.observer import command_server
from tests.support.release.interface.parts import SCENARIOS, WITHOUT_NODES, observe_scenario

_MANUAL = "manual.md"


def record_commit(commit):
    """Run ``record`` in a tree that has the package of ``commit`` beside today's tests."""
    with tempfile.TemporaryDirectory() as directory:
        tree = checkout(commit, Path(directory))
        (tree / "tests").symlink_to(REPOSITORY / "tests")
        (tree / _MANUAL).write_text(manual_at(commit))
        program = f"from {__spec__.name} import record; record()"
        return subprocess.run([sys.executable, "-c", program], cwd=tree, check=False).returncode


def record():
    assert Path(sos.__file__).parents[1] == REPOSITORY == Path.cwd(), "not the released package"
    parts = {name: set(observe()) for name, observe in WITHOUT_NODES.items()}
    problems = []
    with closing(FORK_SERVERS), FORK_SERVERS.used(), closing(command_server()) as commands:
        for name in SCENARIOS:
            first, second = _observe(name, commands), _observe(name, commands)
            unstable = (first - with_implied(second)) | (second - with_implied(first))
            problems += [f"depends on timing in {name}: {fact}" for fact in sorted(unstable)]
            parts[name] = first
    problems += [f"not observed: {gap}" for gap in unobserved(set().union(*parts.values()))]
    if problems:
        sys.exit("\n".join([*problems, "Nothing was written. Extend or correct the scenarios."]))
    names = names_in(Path(_MANUAL).read_text())
    pin({part: {fact for fact in parts[part] if is_shown(fact, names)} for part in parts})
    sys.stdout.write(f"Pinned {len(pinned())} facts of SOS {sos.__version__}.\n")


def _observe(name, commands):
    with tempfile.TemporaryDirectory() as directory:
        return observe_scenario(name, commands, Path(directory))


if __name__ == "__main__":
    has_commit = len(sys.argv) == 2 and not sys.argv[1].startswith("-")
    sys.exit(record_commit(sys.argv[1]) if has_commit else __doc__)
