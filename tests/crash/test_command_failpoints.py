"""Kills real nodes during multi-row commands: Complete, Abort, DeleteObjects and CopyObject.

A node dies at each failpoint on the command's path, such as between two of its rows.
"""

import base64
import hashlib
import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Final

import pytest

from tests.support.cluster.nodes import Cluster, TestNode, is_alive
from tests.support.cluster.objects import (
    BUCKET,
    Reply,
    get_settled,
    make_bucket,
    put_ok,
    request,
    until,
)
from tests.support.faults.gates import arm, gate_of, restart

# This failpoint is in a gateway. The others are in the leader's core.
_BEFORE_RESPONSE: Final = "ack.before_send"
POINTS: Final = (
    *("raft.propose.before", "raft.propose.after"),
    *("journal.append.before_sync", "journal.append.after_sync"),
    *("apply.before_txn", "apply.in_txn", "apply.after_commit"),
    "apply.in_command",
    _BEFORE_RESPONSE,
)

Observed = tuple[bytes | int | None, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Command:
    """A request and the only two states that clients may observe: ``before`` and ``after``."""

    send: Callable[[], Reply]
    observe: Callable[[TestNode], Observed]
    before: Observed
    after: Observed


def _body(node: TestNode, key: str) -> bytes | None:
    reply = get_settled(node, key)
    assert reply.status in (200, 404), reply
    return reply.body if reply.status == 200 else None


def _end_upload(node: TestNode, key: str, method: str, document: bytes, then: bytes) -> Command:
    path = f"/{BUCKET}/{key}"
    put_ok(node, key, b"old")
    created = request(node, "POST", path, query="uploads=").body.decode()
    upload = f"uploadId={re.findall('<UploadId>(.*)</UploadId>', created)[0]}"
    for number in (1, 2):
        part = request(node, "PUT", path, query=f"partNumber={number}&{upload}", body=b"new")
        assert part.status == 200, part

    def observe(at: TestNode) -> Observed:
        body, parts = _body(at, key), request(at, "GET", path, query=upload)
        return body, parts.status, parts.body.count(b"<Part>")

    return Command(
        send=lambda: request(node, method, path, query=upload, body=document),
        observe=observe,
        before=(b"old", 200, 2),
        after=(then, 404, 0),
    )


def complete(node: TestNode, key: str) -> Command:
    part = f"<PartNumber>2</PartNumber><ETag>{hashlib.md5(b'new').hexdigest()}</ETag>"
    document = f"<CompleteMultipartUpload><Part>{part}</Part></CompleteMultipartUpload>"
    return _end_upload(node, key, "POST", document.encode(), b"new")


def abort(node: TestNode, key: str) -> Command:
    return _end_upload(node, key, "DELETE", b"", b"old")


def delete_many(node: TestNode, key: str) -> Command:
    keys = [f"{key}-{number}" for number in range(3)]
    for one in keys:
        put_ok(node, one, b"old")
    listed = "".join(f"<Object><Key>{one}</Key></Object>" for one in keys)
    document = f"<Delete>{listed}</Delete>".encode()
    md5 = ("content-md5", base64.b64encode(hashlib.md5(document).digest()).decode())
    return Command(
        send=lambda: request(
            node, "POST", f"/{BUCKET}", query="delete=", body=document, headers=(md5,)
        ),
        observe=lambda at: tuple(_body(at, one) for one in keys),
        before=(b"old",) * len(keys),
        after=(None,) * len(keys),
    )


def copy(node: TestNode, key: str) -> Command:
    put_ok(node, key, b"old")
    put_ok(node, f"{key}-source", b"new")
    source = ("x-amz-copy-source", f"/{BUCKET}/{key}-source")
    return Command(
        send=lambda: request(node, "PUT", f"/{BUCKET}/{key}", headers=(source,)),
        observe=lambda at: (_body(at, f"{key}-source"), _body(at, key)),
        before=(b"new", b"old"),
        after=(b"new", b"new"),
    )


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(tmp_path_factory.mktemp("commands")) as running:
        for node in running.nodes:
            arm(node, POINTS)
        running.start()
        make_bucket(running.nodes[0])
        yield running


@pytest.mark.parametrize("point", POINTS)
@pytest.mark.parametrize("prepare", [complete, abort, delete_many, copy])
def test_command_is_atomic_across_a_kill(
    cluster: Cluster, prepare: Callable[[TestNode, str], Command], point: str
) -> None:
    """P3, P5: all nodes show all of the command or none of it, consistent with its response."""
    leader = cluster.leader()
    coordinator = next(node for node in cluster.nodes if node is not leader)
    victim, process = (coordinator, "gateway-0") if point == _BEFORE_RESPONSE else (leader, "core")
    command = prepare(coordinator, f"{prepare.__name__}-{point}")
    assert command.observe(leader) == command.before
    pid = victim.children()[process]

    gate_of(victim, point).touch()
    try:
        status = _status(command)
        until(lambda: not is_alive(pid), "the process dies at its failpoint", 20)
    finally:
        gate_of(victim, point).unlink()
    restart(cluster, victim, process, pid)

    observed = {command.observe(node) for node in cluster.nodes}
    if status in (200, 204) or point == _BEFORE_RESPONSE:
        assert observed == {command.after}
    elif status == 503:
        assert observed == {command.before}
    else:
        assert status in (None, 500)
        assert observed in ({command.before}, {command.after})


def _status(command: Command) -> int | None:
    try:
        return command.send().status
    except OSError:
        return None
