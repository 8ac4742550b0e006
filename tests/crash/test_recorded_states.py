"""Crash states of every path that writes (``faults.md`` 3.4), recorded from whole nodes, each recovered by a node's start.

``SOS_STATES_SHARE`` of all states is tried (1.0: all, see ``scripts/crash_states.py``), for ``SOS_STATES_SECONDS`` at most.
"""

from __future__ import annotations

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
    """Needs strace; the nodes' files lie below the temporary directory."""
    home = tmp_path_factory.mktemp("recorded")
    (home / "nodes").mkdir()
    return record("tests.support.crash.recorded", home / "nodes", home / "calls")


@pytest.mark.timeout(SECONDS + 240)
def test_a_node_recovers_from_every_crash_state(recording: list[Operation]) -> None:
    """P1 P9 P11 P12 P22: a node starts on whatever a crash left, with all that it had promised."""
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
def test_a_sync_that_is_left_out_is_found(recording: list[Operation], pattern: str) -> None:
    """M5 to M10: a check that never failed is none."""
    tried = try_states(
        without_syncs(recording, pattern),
        share=0.2,
        seconds=60.0,
        paths=("put", "multipart", "vote", "resync"),
        stops_at_problem=True,
    )

    assert tried.problems


@pytest.mark.parametrize(
    ("line", "what"),
    [
        (b"7  sendfile(3<%s>, 4<%s>, NULL, 10) = 10", "sendfile"),
        (b"7  mmap(NULL, 4096, PROT_READ|PROT_WRITE, MAP_SHARED, 3<%s>, 0) = 0x7f00", "mapping"),
        (b"7  copy_file_range(3<%s>, NULL, 4<%s>, NULL, 5, 0) = 5", "copy_file_range"),
    ],
)
def test_a_call_that_nobody_models_ends_the_recording(
    tmp_path: Path, line: bytes, what: str
) -> None:
    """A write that goes unnoticed would make every state built from the recording a lie."""
    name = "".join(f"\\x{byte:02x}" for byte in f"{tmp_path}/n1/file".encode()).encode()

    with pytest.raises(NotModelled, match=what):
        list(_Parser(str(tmp_path)).parse([line.replace(b"%s", name)]))
