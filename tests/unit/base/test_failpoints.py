"""Failpoints: inert in production, exact in tests."""

from __future__ import annotations

import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from sos.base import failpoints
from sos.base.errors import DiskFull, StartRefused
from tests.support.faults import points

POINT = "journal.append.before_sync"
TESTS = Path(__file__).parents[2]


@pytest.fixture(autouse=True)
def _disarmed() -> Iterator[None]:
    yield
    failpoints.arm(None, test_mode=False)


def test_inert_without_the_test_flag() -> None:
    """Guards faults.md 3.7: the variable alone does nothing."""
    failpoints.arm(f"{POINT}=eio", test_mode=False)

    failpoints.hit(POINT)

    assert failpoints.reached() == frozenset()


def test_every_point_stands_in_the_code() -> None:
    """Guards faults.md 3.7: a name that nothing hits is a test that never fires."""
    source = Path(failpoints.__file__).parents[1]
    code = "".join(path.read_text() for path in source.rglob("*.py"))

    assert [name for name in failpoints.NAMES if f'hit("{name}")' not in code] == []


def test_every_point_is_reached_by_a_test() -> None:
    """A failpoint that no test reaches fails here; a test that no longer reaches its points fails itself."""
    named = sorted(name for names in points.REACHED_BY.values() for name in names)

    assert named == sorted(failpoints.NAMES)
    assert [file for file in points.REACHED_BY if not (TESTS / file).exists()] == []


def test_what_acted_is_told(tmp_path: Path) -> None:
    """Guards the record of the crash tests: armed and passed is not enough."""
    record = tmp_path / "acted"
    with points.recorded(record):
        specification = points.armed(f"{POINT}=eio:2;vote.before_save=eio")
    failpoints.arm(specification, test_mode=True)
    failpoints.hit(POINT)
    assert not record.exists()

    with pytest.raises(OSError, match="failpoint"):
        failpoints.hit(POINT)

    assert record.read_text().split() == [POINT]
    journal = TESTS / "crash" / "test_journal_kill.py"
    assert points.missing_of(journal, record) == {"vote.after_save", "vote.before_save"}


def test_hits_count_only_while_the_gate_is_there(tmp_path: Path) -> None:
    """Guards faults.md 3.7: a running node is armed by making a file, and disarmed by removing it."""
    gate = tmp_path / "gate"
    failpoints.arm(f"{POINT}=eio:2@{gate}", test_mode=True)
    failpoints.hit(POINT)
    failpoints.hit(POINT)
    gate.touch()
    failpoints.hit(POINT)
    gate.unlink()
    failpoints.hit(POINT)
    gate.touch()

    with pytest.raises(OSError, match="failpoint"):
        failpoints.hit(POINT)


def test_inert_without_the_variable() -> None:
    """Guards faults.md 3.7: the test flag alone does nothing, not even a look at the name."""
    failpoints.arm(None, test_mode=True)

    failpoints.hit("no such point")


@pytest.mark.parametrize(
    "specification",
    [
        "journal.append=kill",
        f"{POINT}",
        f"{POINT}=explode",
        f"{POINT}=kill:0",
        f"{POINT}=kill:x",
        f"{POINT}=kill:1:2",
        f"{POINT}=pause",
        f"{POINT}=pause::2",
    ],
)
@pytest.mark.parametrize("test_mode", [True, False])
def test_unknown_names_and_actions_are_a_start_error(specification: str, test_mode: bool) -> None:
    """Guards: a misspelt failpoint never makes a crash test pass for nothing."""
    with pytest.raises(StartRefused, match="SOS_FAILPOINTS"):
        failpoints.arm(specification, test_mode=test_mode)


def test_count_is_the_hit_that_acts() -> None:
    """Guards: ``:COUNT`` acts once, on that hit; other points pass and are counted as reached."""
    failpoints.arm(f"{POINT}=eio:2; vote.before_save=enospc", test_mode=True)

    failpoints.hit(POINT)
    with pytest.raises(OSError, match="failpoint"):
        failpoints.hit(POINT)
    failpoints.hit(POINT)
    with pytest.raises(DiskFull):
        failpoints.hit("vote.before_save")
    failpoints.hit("vote.after_save")

    assert failpoints.reached() == {POINT, "vote.before_save", "vote.after_save"}


def test_kill_ends_the_process_at_once() -> None:
    """Guards: a crash test dies by SIGKILL, without any cleaning up."""
    program = (
        "from sos.base import failpoints\n"
        f"failpoints.arm('{POINT}=kill', test_mode=True)\n"
        f"try: failpoints.hit('{POINT}')\nfinally: print('cleaned up')"
    )

    ended = subprocess.run([sys.executable, "-c", program], capture_output=True, check=False)

    assert ended.returncode == -signal.SIGKILL
    assert ended.stdout == b""


def test_pause_waits_until_its_file_is_removed(tmp_path: Path) -> None:
    """Guards: a test can hold a node between two effects."""
    told = tmp_path / "told"
    failpoints.arm(f"{POINT}=pause:{told}", test_mode=True)
    thread = threading.Thread(target=failpoints.hit, args=(POINT,))

    thread.start()
    while not told.exists():
        assert thread.is_alive()
    told.unlink()
    thread.join(10)

    assert not thread.is_alive()


def test_no_second_thread_gets_past_a_kill(monkeypatch: pytest.MonkeyPatch) -> None:
    """It may come while the first one is still writing down that it was there."""
    sent: list[int] = []
    monkeypatch.setattr("os.kill", lambda _, number: sent.append(number))
    failpoints.arm(f"{POINT}=kill:2", test_mode=True)

    for _ in range(3):
        failpoints.hit(POINT)

    assert sent == [signal.SIGKILL] * 2
