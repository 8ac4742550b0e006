"""Fails each write and sync that LMDB makes in a real node, or kills the node at that call.

The node is the only member, so no peer can restore what it loses. The calls are those of the first
start and the first commits.
"""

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
# The calls up to the third commit. The first pwrite64 creates the file. A commit is a writev, an
# fdatasync, and a pwrite64 of a meta page. Opening the catalog rewrites the meta pages.
_CALLS: Final = {"pwrite64": 9, "writev": 3, "fdatasync": 6, "fsync": 1, "fallocate": 1}
_ALL: Final = [
    (call, number, fault)
    for call, count in _CALLS.items()
    for number in range(1, count + 1)
    for fault in (_KILL, _EIO, _ENOSPC)
]
# These calls create and open the catalog. They are not part of a commit, so the node restarts its
# core. strace counts the calls of each new core from one, so the fault repeats.
_ENOSPC_AT_START: Final = (("pwrite64", 1, _ENOSPC), ("pwrite64", 4, _ENOSPC))
_WRITES_MAX: Final = 50


@pytest.mark.parametrize(("call", "number", "fault"), _ALL)
def test_failed_lmdb_call_loses_nothing(tmp_path: Path, call: str, number: int, fault: str) -> None:
    """P1, P19, P21, P22: the next start completes the interrupted work or starts over."""
    with Cluster(tmp_path, count=1) as cluster:
        (node,) = cluster.nodes
        trace = tmp_path / "trace"
        node.prefix = (
            *("strace", "-D", "-f", "-o", str(trace), "-P", f"{node.data}/catalog/1/data.mdb"),
            *("-e", f"trace={call}", "-e", f"inject={call}:{fault}:when={number}"),
        )
        cluster.start_node(node)
        process = node.process
        assert process is not None

        def has_fired() -> bool:
            output = trace.read_text()
            return "(INJECTED)" in output or (fault == _KILL and "killed by SIGKILL" in output)

        if (call, number, fault) in _ENOSPC_AT_START:
            cluster.wait(
                lambda: "starts again by itself" in node.log_tail(), "the node waits for space"
            )
            written = {}
        else:
            written = _write_until(node, has_fired)

        # A failed allocation of space is retried later, so the node keeps running.
        if (call, number, fault) in (*_ENOSPC_AT_START, ("fallocate", 1, _ENOSPC)):
            cluster.stop_node(node)
        else:
            assert process.wait(timeout=30) == (128 + 9 if fault == _KILL else EXIT_DISK)
        assert has_fired()
        assert "Traceback" not in node.log_path.read_text()
        node.process, node.prefix = None, ()
        cluster.start()
        if not written:
            make_bucket(node)
        assert put(node, "later", b"later") == 200
        check_all(cluster, {**written, "later": b"later"})


def _write_until(node: TestNode, has_fired: Callable[[], bool]) -> dict[str, bytes]:
    """Write until the fault fires and return the acknowledged objects.

    Each write is followed by a read, which forces a catalog commit.
    """
    process, written = node.process, {}
    assert process is not None
    until(lambda: process.poll() is not None or node.is_ready(), "the node serves or exits", 40.0)
    with suppress(OSError):
        request(node, "PUT", f"/{BUCKET}")
        for number in range(_WRITES_MAX):
            if has_fired():
                break
            key = f"key-{number}"
            if put(node, key, content(key, 9 * KIB)) == 200:
                written[key] = content(key, 9 * KIB)
            request(node, "HEAD", f"/{BUCKET}/{key}")
    return written
