"""The cost of listings, reports and idling with 100 and with 1,000 buckets, and as many users.

Each user has a key, and a policy for one bucket. Every bucket has a lifecycle rule and a policy.
One policy in ten is public, and the others name a second user.
"""

import asyncio
import json
from contextlib import closing
from functools import partial
from http.client import HTTPConnection
from typing import Final

from benchmarks.costed_node import CostedNode, at_each_size
from benchmarks.figures import Figures, Options
from sos.admin.console_messages import RIGHTS_NAMES_MAX

_SIZES: Final = (100, 1000)
_BATCH: Final = 20
_IDLE_S: Final = 5.0
_LIFECYCLE: Final = (
    "<LifecycleConfiguration><Rule><Status>Enabled</Status><Filter/>"
    "<Expiration><Days>30</Days></Expiration></Rule></LifecycleConfiguration>"
)


def measure(figures: Figures, options: Options) -> None:
    sizes = [max(int(size * options.scale), RIGHTS_NAMES_MAX) for size in _SIZES]
    at_each_size(figures, options, sizes, _measure)


async def _measure(node: CostedNode) -> None:
    with node.cost("create a user and a bucket", node.size):
        for first in range(0, node.size, _BATCH):
            await _create(node, range(first, min(first + _BATCH, node.size)))
    names = [_name(number) for number in range(RIGHTS_NAMES_MAX)]
    get = partial(node.admin, "GET")
    post = partial(node.admin, "POST")
    for name, work in {
        "ListBuckets": partial(node.s3, "GET", ""),
        "PUT an object": partial(node.s3, "PUT", f"{_name(0)}/key"),
        "status": partial(asyncio.to_thread, node.store.status),
        "metrics": partial(asyncio.to_thread, _scrape, node),
        "doctor's findings": partial(get, "/findings"),
        "console: page of buckets": partial(get, "/buckets"),
        "console: page of keys": partial(get, "/keys"),
        "console: page of users": partial(post, "/iam", actions=[_action("ListUsers")]),
        "console: rights of 20 users": partial(post, "/iam/rights", kind="user", names=names),
        "console: webhooks": partial(get, "/webhooks"),
        "console: mirrors": partial(get, "/mirrors", bucket="*"),
    }.items():
        await node.repeat(name, work)
    for noun in ("user", "bucket"):
        with node.cost(f"sos {noun} list, for each {noun}", node.size):
            listing = await node.command(noun, "list")
        assert _name(node.size - 1) in listing
        assert "unknown" not in listing
    for _ in range(node.runs):
        with node.cost("an idle second", _IDLE_S):
            await asyncio.sleep(_IDLE_S)


def _name(number: int) -> str:
    return f"tenant-{number:04d}"


def _action(name: str, **arguments: str) -> dict[str, object]:
    return {"action": name, "arguments": arguments}


def _policy(bucket: str, **elements: object) -> str:
    resources = [f"arn:aws:s3:::{bucket}", f"arn:aws:s3:::{bucket}/*"]
    statement = {"Effect": "Allow", "Resource": resources, **elements}
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]})


async def _create(node: CostedNode, numbers: range) -> None:
    names = [*map(_name, numbers)]
    actions = [_action("CreateUser", UserName=name) for name in names]
    for name in names:
        policy = _policy(name, Action="s3:*")
        actions += [
            _action("PutUserPolicy", UserName=name, PolicyName="own", PolicyDocument=policy),
            _action("CreateAccessKey", UserName=name),
        ]
    users = (await node.admin("POST", "/iam", actions=actions))["results"][: len(names)]

    async def create_bucket(name: str, reader: str) -> None:
        await node.s3("PUT", name)
        await node.s3("PUT", name, "lifecycle", _LIFECYCLE)
        if reader == "*":
            await node.s3("DELETE", name, "publicAccessBlock")
        policy = _policy(name, Action=["s3:GetObject", "s3:ListBucket"], Principal={"AWS": reader})
        await node.s3("PUT", name, "policy", policy)

    readers = [users[at - 1]["User"]["Arn"] if at % 10 else "*" for at in range(len(names))]
    await asyncio.gather(*map(create_bucket, names, readers, strict=True))


def _scrape(node: CostedNode) -> None:
    with closing(HTTPConnection(node.store.host, node.store.admin_ports[0], 60)) as connection:
        connection.request("GET", "/metrics")
        assert b"sos_core_ticks" in connection.getresponse().read()
