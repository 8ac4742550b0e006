"""The ``identity`` scenario of ``bench.py``: the CPU time of a GET for each kind of credentials.

One node of this checkout has 10,000 users, and one node runs the last release. A single node has
the cheapest GET, so authorization has its largest share there. The credentials take short turns in
a rotating order, and each ratio is computed within one round.
"""

import asyncio
import os
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from typing import Final, NamedTuple

import uvloop
from _environment import ROOT, say

from benchmarks.figures import Figures, Options
from benchmarks.usage import cpu_s, process_tree
from sos.base.limits import KIB
from tests.support.cluster.identity import allow, aws_client, policy
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster, TestNode
from tests.support.cluster.releases import RELEASE_0_9_0, checkout
from tests.support.release.features import admin
from tests.support.s3 import raw_client
from tests.support.s3.load_client import Connection, Credentials

_ROOT_KEY: Final = Credentials(access_key=ROOT_ACCESS_KEY, secret_key=ROOT_SECRET_KEY)
_USERS: Final = 10_000
_READY_S: Final = 120  # The release has no bytecode yet.
_CONNECTIONS: Final = 32
_GETS_PER_TURN: Final = 1600
_ROUNDS_PER_RUN: Final = 7
_PATHS: Final = [f"/bench/table/{number:04d}" for number in range(200)]
_BODY: Final = os.urandom(4 * KIB)
# What a lakehouse catalog asks for.
_TABLE: Final = (
    allow(
        ["s3:GetObject", "s3:GetObjectVersion", "s3:PutObject", "s3:DeleteObject"],
        "arn:aws:s3:::bench/table/*",
    ),
    allow(
        "s3:ListBucket", "arn:aws:s3:::bench", Condition={"StringLike": {"s3:prefix": "table/*"}}
    ),
    allow("s3:GetBucketLocation", "arn:aws:s3:::bench"),
)
_CONDITIONAL: Final = allow("s3:GetObject", Condition={"IpAddress": {"aws:SourceIp": "127.0.0.1"}})


class _Sender(NamedTuple):
    name: str
    baseline: str  # the name of the sender to compare with, if any
    node: TestNode
    keys: Credentials
    headers: tuple[tuple[str, str], ...] = ()


def measure(figures: Figures, options: Options) -> None:
    """Measure every kind of credentials several times in each run."""
    (source := options.directory / "source").mkdir()
    with (
        Cluster(options.directory / "new", count=1, test_mode=False) as current,
        Cluster(options.directory / "old", count=1, test_mode=False) as released,
    ):
        new, old = current.nodes[0], released.nodes[0]
        old.program = checkout(RELEASE_0_9_0, source)
        current.start(ready_s=_READY_S)
        released.start(ready_s=_READY_S)
        _create_users(new, max(1, int(_USERS * options.scale)))
        aws_client(new, "iam").attach_user_policy(
            UserName="user-0", PolicyArn="arn:aws:iam::aws:policy/read-write"
        )
        senders = [
            _Sender("root key of 0.9.0", "", old, _ROOT_KEY),
            _Sender("root key", "root key of 0.9.0", new, _ROOT_KEY),
            _session("session for one table", new, policy(*_TABLE)),
            _session("session with a condition", new, policy(_CONDITIONAL)),
            _Sender("plain key of 0.9.0", "", old, _plain_key(old)),
            _Sender("plain key", "plain key of 0.9.0", new, _plain_key(new)),
        ]
        for node in (new, old):
            _store_objects(node)
        gets = max(10 * _CONNECTIONS, int(_GETS_PER_TURN * options.scale))
        uvloop.run(_take_turns(figures, senders, options.runs * _ROUNDS_PER_RUN, gets))


def _root_client(node: TestNode) -> raw_client.RawClient:
    keys = raw_client.Credentials(access_key=ROOT_ACCESS_KEY, secret_key=ROOT_SECRET_KEY)
    return raw_client.RawClient("127.0.0.1", node.s3_port, keys)


def _store_objects(node: TestNode) -> None:
    with _root_client(node) as client:
        assert client.request("PUT", "/bench").status == 200
        for path in _PATHS:
            assert client.request("PUT", path, body=_BODY).status == 200


def _create_users(node: TestNode, count: int) -> None:
    def create_share(first: int) -> None:
        with _root_client(node) as client:
            action = {"Action": "CreateUser", "Version": "2010-05-08"}
            for number in range(first, count, _CONNECTIONS):
                _call(client, "iam", action | {"UserName": f"user-{number}"})

    say(f"  creating {count} users")
    with ThreadPoolExecutor(_CONNECTIONS) as pool:
        list(pool.map(create_share, range(_CONNECTIONS)))


def _plain_key(node: TestNode) -> Credentials:
    made = admin(ROOT, node, "key", "create", "--json")
    return Credentials(access_key=made["access_key"], secret_key=made["secret_key"])


def _session(name: str, node: TestNode, session_policy: str) -> _Sender:
    """Return a session of a user, from an AssumeRole without a role."""
    key = aws_client(node, "iam").create_access_key(UserName="user-0")["AccessKey"]
    own = raw_client.Credentials(access_key=key["AccessKeyId"], secret_key=key["SecretAccessKey"])
    fields = {"Action": "AssumeRole", "Version": "2011-06-15", "Policy": session_policy}
    with raw_client.RawClient("127.0.0.1", node.s3_port, own) as client:
        issued = _call(client, "sts", fields | {"RoleSessionName": "bench"})
    keys = Credentials(access_key=issued["AccessKeyId"], secret_key=issued["SecretAccessKey"])
    return _Sender(
        name, "root key", node, keys, (("x-amz-security-token", issued["SessionToken"]),)
    )


def _call(client: raw_client.RawClient, service: str, fields: dict[str, str]) -> dict[str, str]:
    """Call IAM or STS, and return the text of each element of the result."""
    client.signer.service = service
    headers = {"content-type": "application/x-www-form-urlencoded"}
    body = raw_client.canonical_query(fields.items()).encode()
    response = client.request("POST", "/", headers=headers, body=body)
    assert response.status == 200, response.body
    return {each.tag.rpartition("}")[2]: each.text or "" for each in response.xml().iter()}


async def _take_turns(figures: Figures, senders: list[_Sender], rounds: int, gets: int) -> None:
    for number in range(rounds):
        say(f"  round {number + 1} of {rounds}")
        first = number % len(senders)
        costs_s = {one.name: await _cost_s(one, gets) for one in senders[first:] + senders[:first]}
        for name, baseline, *_ in senders:
            figures.add(f"{name}: CPU of a GET", costs_s[name] * 1e6, "us")
            if baseline:
                added = costs_s[name] / costs_s[baseline] - 1
                figures.add(f"{name}: CPU added against {baseline}", 100 * added, "%")


async def _cost_s(sender: _Sender, gets: int) -> float:
    """Return the node's CPU time for one GET."""
    pids = process_tree(sender.node.process.pid)
    port = sender.node.s3_port
    clients = [Connection("127.0.0.1", port, sender.keys) for _ in range(_CONNECTIONS)]

    async def get(client: Connection, numbers: Iterable[int]) -> None:
        for number in numbers:
            path = _PATHS[number % len(_PATHS)]
            reply = await client.request("GET", path, headers=sender.headers)
            assert reply.body == _BODY, reply.body[:300]

    await asyncio.gather(*(get(client, [0]) for client in clients))  # Connect first.
    before_s, numbers = cpu_s(pids), iter(range(gets))
    await asyncio.gather(*(get(client, numbers) for client in clients))
    used_s = cpu_s(pids) - before_s
    for client in clients:
        client.close()
    return used_s / gets
