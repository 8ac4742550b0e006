"""Loops over the system calls of LMDB in a real node: each write and sync of the catalog's file is its last, or fails.

The node is the only member, so nobody can heal what it loses. Of its first start and its first commits; one call of each
kind, and with ``SOS_TEST_ALL_POINTS=1`` all of them.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

import pytest

from sos.base.errors import EXIT_DISK
from tests.support.cluster.nodes import Cluster, TestNode
from tests.support.cluster.objects import (
    BUCKET,
    KIB,
    check_all,
    content,
    make_bucket,
    put,
    request,
    until,
)
from tests.support.faults.capabilities import needs

pytestmark = needs("strace")
_KILL, _EIO, _ENOSPC = "signal=SIGKILL", "error=EIO", "error=ENOSPC"
# Up to the third commit. The first pwrite64 makes the file; a commit is writev, fdatasync, and pwrite64 of a meta page.
_CALLS: Final = {"pwrite64": 8, "writev": 3, "fdatasync": 6, "fsync": 1, "fallocate": 1}
_ALL: Final = [
    (call, number, fault)
    for call, count in _CALLS.items()
    for number in range(1, count + 1)
    for fault in (_KILL, _EIO, _ENOSPC)
]
_SOME: Final = [("pwrite64", 2, _EIO), ("writev", 3, _ENOSPC), ("fdatasync", 6, _KILL)]
# No commit, so the node starts again (decision 111); and strace counts the calls of each new core from one.
_NO_ROOM_FOR_THE_FILE: Final = ("pwrite64", 1, _ENOSPC)
_WRITES_MAX: Final = 50


@pytest.mark.parametrize(
    ("call", "number", "fault"), _ALL if "SOS_TEST_ALL_POINTS" in os.environ else _SOME
)
def test_nothing_is_lost_whichever_call_of_the_catalog_fails(
    tmp_path: Path, call: str, number: int, fault: str
) -> None:
    """Scenarios 9, 15, 40; P1, P19, P21, P22: the next start completes it, or begins afresh."""
    with Cluster(tmp_path, count=1) as alone:
        (node,) = alone.nodes
        trace = tmp_path / "trace"
        node.prefix = (
            *("strace", "-D", "-f", "-o", str(trace), "-P", f"{node.data}/catalog/1/data.mdb"),
            *("-e", f"trace={call}", "-e", f"inject={call}:{fault}:when={number}"),
        )
        alone.start_node(node)
        process = node.process
        assert process is not None

        def has_struck() -> bool:
            told = trace.read_text()
            return "(INJECTED)" in told or (fault == _KILL and "killed by SIGKILL" in told)

        if (call, number, fault) == _NO_ROOM_FOR_THE_FILE:
            alone.wait(lambda: "starts again by itself" in node.log_tail(), "it waits for room")
            written = {}
        else:
            written = _write_until(node, has_struck)

        # Room is asked for ahead, and again later.
        if (call, number, fault) in (_NO_ROOM_FOR_THE_FILE, ("fallocate", 1, _ENOSPC)):
            alone.stop_node(node)
        else:
            assert process.wait(timeout=30) == (128 + 9 if fault == _KILL else EXIT_DISK)
        assert has_struck()
        assert "Traceback" not in node.log_path.read_text()
        node.process, node.prefix = None, ()
        alone.start()
        if not written:
            make_bucket(node)
        assert put(node, "later", b"later") == 200
        check_all(alone, {**written, "later": b"later"})


def _write_until(node: TestNode, has_struck: Callable[[], bool]) -> dict[str, bytes]:
    """What was acknowledged by then. Each read makes the catalog commit."""
    process, written = node.process, {}
    assert process is not None
    until(lambda: process.poll() is not None or node.is_ready(), "it serves, or has ended", 40.0)
    with suppress(OSError):
        request(node, "PUT", f"/{BUCKET}")
        for number in range(_WRITES_MAX):
            if has_struck():
                break
            key = f"key-{number}"
            if put(node, key, content(key, 9 * KIB)) == 200:
                written[key] = content(key, 9 * KIB)
            request(node, "HEAD", f"/{BUCKET}/{key}")
    return written
