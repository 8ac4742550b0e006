"""An operator fills, breaks, replaces and restores small drives. See ``tests.chaos.drives``.

A seed orders the steps: fill, pull, swap, put back, add, retire, kill, back up and restore. Drives
also return I/O errors, hang, and are replaced by mistake. The operator follows ``sos doctor``,
except when a busy machine makes a working drive slow. After each step it reads every object, and
compares status with the real paths, devices, states, space and intact files. Status may be too
favourable for 30 s, and must be exact within two minutes. The test needs root, loop devices and
FUSE, and leaves no mount or device behind when it is killed.
"""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.chaos.drives.plan import STEPS, draw
from tests.support.cluster.objects import until
from tests.support.faults.capabilities import CHILD_JAIL, needs
from tests.support.faults.drives import FILE_SYSTEMS

pytestmark = pytest.mark.timeout(1200)

SEEDS = (18, 88, 333)
BLOCKED_WRITER = """
import sys, threading, pathlib
from tests.support.faults.drives import Condition, drive_supply, write_synced

directory = pathlib.Path(sys.argv[1])
with drive_supply(directory / "images", sys.argv[2]) as new_drive:
    drive = new_drive()
    drive.mount(directory / "drive")
    drive.set_condition(Condition.HUNG)
    threading.Thread(target=write_synced, args=[drive.path / "file"]).start()
    drive.wait_for_hit()
    print(drive.device, flush=True)
    threading.Event().wait()
"""


def play(directory, *options):
    command = [*CHILD_JAIL, sys.executable, "-m", "tests.chaos.drives", *options]
    done = subprocess.run([*command, "--keep", directory / "run"], capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    return done.stderr


@pytest.mark.long
@pytest.mark.parametrize(
    "seed", [pytest.param(seed, marks=needs(draw(seed).file_system)) for seed in SEEDS]
)
def test_objects_stay_intact_and_status_stays_true(tmp_path, seed):
    """P1, P27."""
    assert "all checks passed" in play(tmp_path, f"--seed={seed}")


@needs("ext4")
def test_checks_notice_wrong_bytes_and_false_reports(tmp_path):
    assert "each check failed" in play(tmp_path, "--control", "--file-system=ext4", "--drives=3")


def test_fixed_seeds_cover_every_step_and_file_system():
    plans = [draw(seed) for seed in SEEDS]
    taken = {(plan.file_system, step) for plan in plans for step in plan.steps}
    assert {step for _, step in taken} == set(STEPS)
    assert taken >= {(kind, step) for kind in FILE_SYSTEMS for step in ("fill", "fail", "hang")}
    assert any(plan.drives == 1 and "add" in plan.steps for plan in plans)


@pytest.mark.parametrize("kind", [pytest.param(kind, marks=needs(kind)) for kind in FILE_SYSTEMS])
def test_killed_test_leaves_no_hung_drive(tmp_path, kind):
    parent = ["sh", "-c", '"$@"; exit', "sh"]
    command = [*parent, *CHILD_JAIL, sys.executable, "-c", BLOCKED_WRITER, tmp_path, kind]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as test:
        try:
            # This number changes when the device is detached, even if another test then takes it.
            sequence = Path("/sys/block", Path(test.stdout.readline().strip()).name, "diskseq")
            attached = sequence.read_text()
        finally:
            test.kill()
        test.communicate(timeout=60)  # The output ends once the blocked process has exited.

    until(lambda: sequence.read_text() != attached, "the loop device is detached", 60)
    assert str(tmp_path) not in Path("/proc/self/mountinfo").read_text()
