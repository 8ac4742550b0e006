"""Short runs of ``scripts/chaos.py``, and a control run that must detect lost writes."""

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any, Final

import pytest

from tests.support.chaos.nemeses import NEMESES
from tests.support.cluster.nodes import REPOSITORY
from tests.support.faults.capabilities import missing, needs
from tests.support.seeds import seed_of

SECONDS: Final = float(os.environ.get("SOS_CHAOS_SECONDS", "20"))
BIRTHS: Final = int(os.environ.get("SOS_CHAOS_BIRTHS", "1"))
SEED: Final = int(os.environ.get("SOS_CHAOS_SEED", seed_of(1)))
# Every run injects the most damaging faults, and SOME others that SOS_CHAOS_SEED selects.
ALWAYS: Final = ("kill-leader", "pause-leader", "cut-leader", "blackout")
SOME: Final = 2


def _kinds() -> list[str]:
    """The faults named in ``SOS_CHAOS_FAULTS``, or a selection that this machine can inject."""
    if "SOS_CHAOS_FAULTS" in os.environ:
        return os.environ["SOS_CHAOS_FAULTS"].split()
    able = [
        name
        for name, nemesis in NEMESES.items()
        if nemesis.nodes_min <= 3
        and not nemesis.needs_disks
        and not nemesis.needs_erasure
        and not any(missing(need) for need in nemesis.needs)
    ]
    others = [name for name in able if name not in ALWAYS]
    first = SEED * SOME
    turn = [others[(first + step) % len(others)] for step in range(SOME)]
    return [name for name in ALWAYS if name in able] + turn


def _run(directory: Path, *flags: str) -> tuple[int, str, dict[str, Any]]:
    """Run the chaos command and return its exit code, output and figures."""
    figures = directory / "figures.json"
    command = [
        sys.executable,
        "-m",
        "tests.support.chaos",
        "--seed",
        str(SEED),
        "--json",
        str(figures),
    ]
    done = subprocess.run(
        [*command, "--keep", str(directory / "run"), *flags],
        cwd=REPOSITORY,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )
    assert figures.exists(), done.stdout[-4000:]
    return done.returncode, done.stdout, json.loads(figures.read_text())


@pytest.mark.timeout(SECONDS + 240)
def test_three_nodes_under_faults(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """P1, P2, P3, P7, P8, P10, P11, P14: no fault leaves data lost, wrong, stale or orphaned."""
    kinds = _kinds()
    flags = ("--brief", "--minutes", f"{SECONDS / 60:.2f}", "--faults", *kinds)

    code, output, figures = _run(tmp_path, *flags)

    with capsys.disabled():
        sys.stdout.write(f"\nscripts/chaos.py --seed {SEED} {' '.join(flags)}\n{output[-2000:]}")
    assert figures["found"] == []
    assert code == 0
    assert figures["kinds"] == len(kinds)
    assert figures["operations"] > 500
    assert figures["write_median_s"] < 0.5  # The gaps alone would allow every write to be slow.


@pytest.mark.timeout(SECONDS + 240)
@pytest.mark.long
def test_encrypted_objects_survive_faults(tmp_path: Path) -> None:
    """P1, P2, P7, P14: the promises also hold when every object is encrypted."""
    flags = ("--encrypt", "--brief", "--faults", "kill-leader", "cut-leader", *_kinds()[-SOME:])

    code, output, figures = _run(tmp_path, *flags, "--minutes", f"{SECONDS / 120:.2f}")

    assert figures["found"] == []
    assert code == 0, output[-4000:]
    assert figures["operations"] > 250


@pytest.mark.timeout(SECONDS + 480)
@pytest.mark.long
def test_three_replicas_on_five_nodes_survive_changes(tmp_path: Path) -> None:
    """P1, P12, P14: no drop or removal takes a blob below a write quorum, and in the end each blob
    has exactly three replicas and no node has another file.
    """
    flags = ("--nodes", "5", "--replicas", "3", "--clients", "3", "--brief", "--minutes", "0")

    _, output, figures = _run(tmp_path, *flags, "--faults", "set-replicas", "wipe", "remove")

    assert figures["found"] == [], output[-4000:]
    assert figures["kinds"] == 3
    assert all(figures["reductions"].values())


@pytest.mark.timeout(SECONDS + 480)
@pytest.mark.long
def test_encoded_objects_survive_faults(tmp_path: Path) -> None:
    """P14, P31, P32: large objects stay readable, and in the end each has exactly its fragments."""
    flags = ("--nodes", "4", "--erasure", "2+1", "--light", "--brief", "--minutes", "0")

    _, output, figures = _run(tmp_path, *flags, "--faults", "set-erasure", "rebuild", "wipe", "rot")

    assert figures["found"] == [], output[-4000:]
    assert figures["kinds"] == 4
    assert figures["large_objects"]["read"]


@pytest.mark.timeout(SECONDS + 480)
@pytest.mark.long
def test_objects_encoded_on_arrival_survive_faults(tmp_path: Path) -> None:
    """P14, P32, P39: uploads go straight to fragments, or to replicas while a target is away."""
    flags = ("--erasure", "2+1", "--arrival", "--light", "--brief", "--minutes", "0")
    kinds = ("kill-all", "pause", "wipe", "crash-encoder")

    _, output, figures = _run(tmp_path, *flags, "--clients", "2", "--faults", *kinds)

    assert figures["found"] == [], output[-4000:]
    assert figures["kinds"] == len(kinds)
    assert figures["large_objects"].keys() >= {"encoded_on_arrival", "fell_back", "read"}


@pytest.mark.timeout(SECONDS + 240)
def test_hot_key_stays_linearizable_under_leader_kills(tmp_path: Path) -> None:
    """P2, P17: 64 clients compare and swap one key while the leader is killed every 5 seconds."""
    flags = ("--swaps", "--clients", "64", "--faults", "kill-leader", "--every", "5", "--brief")

    code, output, figures = _run(tmp_path, *flags, "--minutes", f"{SECONDS / 60:.2f}")

    assert figures["found"] == []
    assert code == 0, output[-4000:]
    assert figures["leader_kills"] >= 2
    assert figures["operations"] > 500


@needs("jail", "power")
@pytest.mark.timeout(SECONDS + 240)
@pytest.mark.long
def test_transfers_and_change_feed_survive_faults(tmp_path: Path) -> None:
    """P4, P13, P24, P25: transfers keep their total, moved objects keep their bytes, and a replay
    of the feed equals the bucket, under leader kills, partitions and power loss.
    """
    flags = ("--clients", "1", "--brief", "--faults", "kill-leader", "cut-leader", "blackout")

    code, output, figures = _run(tmp_path, *flags, "--minutes", f"{SECONDS / 120:.2f}")

    assert figures["found"] == []
    assert code == 0, output[-4000:]
    assert figures["kinds"] == 3
    assert all(figures["extensions"][name] for name in ("transaction", "move", "change-feed"))


@needs("jail", "power")
@pytest.mark.timeout(240)
@pytest.mark.long
def test_run_detects_disks_that_ignore_syncs(tmp_path: Path) -> None:
    """Control: if disks ignore syncs, a power cut loses writes, and the run must report that."""
    code, output, figures = _run(tmp_path, "--control", "--minutes", "0.05")

    assert code == 0, output[-4000:]
    assert figures["found"]


@needs("jail", "power")
@pytest.mark.timeout(240)
def test_cluster_forms_despite_power_loss(tmp_path: Path) -> None:
    """P16: the cluster forms intact once power returns, and no node mistakes the crash for a wiped
    disk (docs/internals/raft.md).
    """
    flags = ("--births", str(BIRTHS), "--seed", str(SEED), "--keep", str(tmp_path))
    done = subprocess.run(
        [sys.executable, "-m", "tests.support.chaos", *flags],
        cwd=REPOSITORY,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )
    assert done.returncode == 0, done.stdout[-4000:]
