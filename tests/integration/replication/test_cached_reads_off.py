"""A host without cached reads serves the same bytes, and logs the reason once."""

import ctypes.util
import json
import subprocess
import sys

import pytest

from sos.host.storage.cached_disk import cached_read_obstacle

# RestrictSUIDSGID=yes makes openat2 fail with ENOSYS, and some container runtimes with EPERM.
FILTER = """
import ctypes, errno
ALLOW, FAIL, OPENAT2 = 0x7FFF0000, 0x50000, 437
seccomp = ctypes.CDLL("libseccomp.so.2")
seccomp.seccomp_init.restype = ctypes.c_void_p
rules = ctypes.c_void_p(seccomp.seccomp_init(ALLOW))
assert seccomp.seccomp_rule_add(rules, FAIL | errno.{}, OPENAT2, 0) == 0
assert seccomp.seccomp_load(rules) == 0
"""
READS = """
import pathlib, sys
from tests.support.cluster.blob_nodes import blob, body, run

async def read_everywhere(nodes):
    stored = await nodes[0].put(blob(1), data := body(65536))
    for node in nodes * 2:
        assert await node.read(stored, nodes[:1]) == data

run(pathlib.Path(sys.argv[1]), 2, read_everywhere)
"""


@pytest.mark.parametrize(
    ("setup", "reasons"),
    [
        ("", []),
        (FILTER.format("ENOSYS"), ["RestrictSUIDSGID"]),
        (FILTER.format("EPERM"), ["EPERM"]),
        ("import os; vars(os).pop('RWF_NOWAIT', None)", []),
        ("from sos.host.storage import nowait_read; nowait_read._preadv2 = None", ["preadv2"]),
    ],
    ids=["on", "systemd", "container", "conda", "musl"],
)
def test_reason_is_logged_once(tmp_path, pytestconfig, setup, reasons):
    if obstacle := cached_read_obstacle(str(tmp_path)):
        pytest.skip(obstacle)
    if "seccomp" in setup and not ctypes.util.find_library("seccomp"):
        pytest.skip("needs libseccomp")

    command = [sys.executable, "-c", setup + READS, tmp_path]
    done = subprocess.run(command, cwd=pytestconfig.rootpath, capture_output=True, text=True)

    assert done.returncode == 0, done.stderr
    logged = [line for line in done.stderr.splitlines() if "blob.cached_reads.off" in line]
    assert len(logged) == len(reasons)
    for reason, line in zip(reasons, logged, strict=True):
        assert reason in json.loads(line)["why"]
