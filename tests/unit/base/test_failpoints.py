"""Failpoints do nothing in production, and trigger exactly as specified in tests."""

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
    """SOS_FAILPOINTS alone has no effect."""
    failpoints.arm(f"{POINT}=eio", test_mode=False)

    failpoints.hit(POINT)

    assert failpoints.reached() == frozenset()


def test_every_failpoint_appears_in_the_source() -> None:
    """A test that armed a name which the code never hits would inject no fault."""
    source = Path(failpoints.__file__).parents[1]
    code = "".join(path.read_text() for path in source.rglob("*.py"))

    assert [name for name in failpoints.NAMES if f'hit("{name}")' not in code] == []


def test_every_point_is_reached_by_a_test() -> None:
    """Each failpoint has a test. That test fails by itself if it stops reaching the failpoint."""
    named = sorted(name for names in points.REACHED_BY.values() for name in names)

    assert named == sorted(failpoints.NAMES)
    assert [file for file in points.REACHED_BY if not (TESTS / file).exists()] == []


def test_triggered_failpoint_is_recorded(tmp_path: Path) -> None:
    """Crash tests need proof that a failpoint acted, not only that it was armed and passed."""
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


def test_hits_count_only_while_the_gate_file_exists(tmp_path: Path) -> None:
    """Creating the gate file arms a running node, and removing it disarms the node."""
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
    """Test mode alone has no effect, and does not even validate the name of a hit."""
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
    """A misspelt failpoint must not let a crash test pass without a crash."""
    with pytest.raises(StartRefused, match="SOS_FAILPOINTS"):
        failpoints.arm(specification, test_mode=test_mode)


def test_count_is_the_hit_that_acts() -> None:
    """``:COUNT`` acts once, on that hit. Other failpoints pass and are recorded as reached."""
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
    """The process dies by SIGKILL, without any cleanup."""
    program = (
        "from sos.base import failpoints\n"
        f"failpoints.arm('{POINT}=kill', test_mode=True)\n"
        f"try: failpoints.hit('{POINT}')\nfinally: print('cleaned up')"
    )

    ended = subprocess.run([sys.executable, "-c", program], capture_output=True, check=False)

    assert ended.returncode == -signal.SIGKILL
    assert ended.stdout == b""


def test_pause_waits_until_its_file_is_removed(tmp_path: Path) -> None:
    """A test can hold a node between two side effects."""
    marker = tmp_path / "paused"
    failpoints.arm(f"{POINT}=pause:{marker}", test_mode=True)
    thread = threading.Thread(target=failpoints.hit, args=(POINT,))

    thread.start()
    while not marker.exists():
        assert thread.is_alive()
    marker.unlink()
    thread.join(10)

    assert not thread.is_alive()


def test_no_second_thread_gets_past_a_kill(monkeypatch: pytest.MonkeyPatch) -> None:
    """A second thread may arrive while the first is still recording its hit."""
    sent: list[int] = []
    monkeypatch.setattr("os.kill", lambda _, number: sent.append(number))
    failpoints.arm(f"{POINT}=kill:2", test_mode=True)

    for _ in range(3):
        failpoints.hit(POINT)

    assert sent == [signal.SIGKILL] * 2
