"""Records every write path on complete nodes and starts a node on each crash state.

``SOS_STATES_SHARE`` is the fraction of states to test, and ``SOS_STATES_SECONDS`` limits the time.
``scripts/crash_states.py`` tests all states.
"""

import os
from pathlib import Path

import pytest

from tests.support.crash.recording import NotModelled, Operation, _Parser, record
from tests.support.crash.replay import PATHS, try_states, without_syncs

SHARE = float(os.environ.get("SOS_STATES_SHARE", "0.01"))
SECONDS = float(os.environ.get("SOS_STATES_SECONDS", "40"))
STATES_MIN = 300


@pytest.fixture(scope="module")
def recording(tmp_path_factory: pytest.TempPathFactory) -> list[Operation]:
    """Record the write paths with strace, using nodes in a temporary directory."""
    home = tmp_path_factory.mktemp("recorded")
    (home / "nodes").mkdir()
    return record("tests.support.crash.recorded", home / "nodes", home / "calls")


@pytest.mark.timeout(SECONDS + 240)
def test_a_node_recovers_from_every_crash_state(recording: list[Operation]) -> None:
    """P1, P9, P11, P12, P22: a node starts on any crash state and keeps all its promises."""
    tried = try_states(recording, share=SHARE, seconds=SECONDS)

    assert not tried.problems, tried.problems
    assert tried.count >= STATES_MIN
    if tried.is_whole:
        assert tried.states.keys() == {*PATHS, "recovery"}


@pytest.mark.timeout(240)
@pytest.mark.parametrize(
    "pattern",
    ["/journal/0", "/journal/vote", "/blobs/tmp/", r"/blobs/[0-9a-f]{2}$", "/catalog/"],
)
def test_omitted_sync_is_detected(recording: list[Operation], pattern: str) -> None:
    """Control for mutants M5 to M10: the check fails when a sync is omitted."""
    tried = try_states(
        without_syncs(recording, pattern),
        share=0.2,
        seconds=60.0,
        paths=("put", "multipart", "vote", "resync"),
        stops_at_problem=True,
    )

    assert tried.problems


@pytest.mark.timeout(240)
def test_every_fragment_of_a_committed_upload_survives_a_crash(recording: list[Operation]) -> None:
    """P39: from the commit on, each of the K+M holders has its whole fragment in any state."""
    tried = try_states(recording, share=max(SHARE, 0.2), paths=("arrival",))

    assert not tried.problems, tried.problems
    assert tried.states["arrival"] >= 50


@pytest.mark.timeout(240)
@pytest.mark.parametrize("node", ["n1", "n2", "n3"])
def test_omitted_sync_of_any_one_fragment_is_detected(
    recording: list[Operation], node: str
) -> None:
    """Control for P39: the check demands all K+M fragments, and not only a readable object."""
    operations = without_syncs(recording, f"^{node}/blobs/tmp/")

    tried = try_states(operations, share=0.2, paths=("arrival",), stops_at_problem=True)

    assert any("blob" in problem for problem in tried.problems), tried.problems


@pytest.mark.parametrize(
    ("line", "what"),
    [
        (b"7  sendfile(3<%s>, 4<%s>, NULL, 10) = 10", "sendfile"),
        (b"7  mmap(NULL, 4096, PROT_READ|PROT_WRITE, MAP_SHARED, 3<%s>, 0) = 0x7f00", "mapping"),
        (b"7  copy_file_range(3<%s>, NULL, 4<%s>, NULL, 5, 0) = 5", "copy_file_range"),
    ],
)
def test_unmodelled_call_aborts_the_recording(tmp_path: Path, line: bytes, what: str) -> None:
    """An unnoticed write would invalidate every state built from the recording."""
    name = "".join(f"\\x{byte:02x}" for byte in f"{tmp_path}/n1/file".encode()).encode()

    with pytest.raises(NotModelled, match=what):
        list(_Parser(str(tmp_path)).parse([line.replace(b"%s", name)]))
