"""A running node cannot write onto a drive that is mounted over its directory."""

import re

import pytest

from sos.host.filesystem.anchor import anchor_directory
from sos.host.storage.disk import SystemDisk
from tests.support.cluster.drives import Machine, check, write
from tests.support.faults.capabilities import needs

CHANGE = re.compile(r"O_WRONLY|O_RDWR|O_CREAT| (unlink|rename|mkdir|rmdir|link|f?chmod|utime)\w*\(")


@needs("strace")
def test_no_process_but_the_supervisor_writes_through_the_path_of_the_directory(tmp_path):
    machine, trace = Machine(tmp_path, 1), tmp_path / "trace"
    tracer = ("strace", "-D", "-f", "--seccomp-bpf", "-e", "trace=%file", "-o", trace)
    with machine.running(prefix=tracer):
        machine.wait_ready(1)
        write(machine)
        check(machine)
        for words in (
            ("scrub", "--now"),
            ("backup", "create", "--no-encryption", tmp_path / "backup"),
        ):
            done = machine.sos(*words)
            assert done.returncode == 0, done.stderr

    calls = trace.read_text().splitlines()
    changes = [
        one for one in calls if CHANGE.search(one) and int(one.split()[0]) != machine.process.pid
    ]
    assert any("/blobs/" in one for one in changes)
    assert [one for one in changes if f'"{machine.drives[0]}' in one] == []


def test_error_names_the_path_that_the_operator_knows(tmp_path):
    anchor_directory(str(tmp_path))

    with pytest.raises(FileNotFoundError, match=f"'{tmp_path}/absent'") as caught:
        SystemDisk().open(f"{tmp_path}/absent")

    assert f"{caught.value.filename}" == f"{tmp_path}/absent"
