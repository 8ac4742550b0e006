"""The cost of operations on and beside a key with 10,000 and with 100,000 empty versions.

Lifecycle and the bucket's deletion use up their key, so they run only once. Lifecycle mostly
sleeps, and is measured over its first 2,000 versions.
"""

import asyncio
import json
import re
from functools import partial
from itertools import count
from typing import Final

from benchmarks.costed_node import CostedNode, at_each_size
from benchmarks.figures import Figures, Options
from benchmarks.fill import fill_versions
from sos.tools.checkers.bench.client import RequestFailed

_SIZES: Final = (10_000, 100_000)
_BUCKET: Final = "versions"
_EXPIRING: Final = "expiring"
_KEY: Final = "busy/key"
_PATH: Final = f"{_BUCKET}/{_KEY}"
_MARKER: Final = "key-marker=busy%2Fkey"
_BATCH: Final = 100
_KEPT: Final = 100  # The most that a rule can keep, which is the most costly to check.
_EXPIRED: Final = 2000
_EXPIRY_POLLS: Final = 300
_VERSIONING: Final = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
_LIFECYCLE: Final = (
    "<LifecycleConfiguration><Rule><Status>Enabled</Status><Filter/><NoncurrentVersionExpiration>"
    f"<NoncurrentDays>1</NoncurrentDays><NewerNoncurrentVersions>{_KEPT}</NewerNoncurrentVersions>"
    "</NoncurrentVersionExpiration></Rule></LifecycleConfiguration>"
)


def measure(figures: Figures, options: Options) -> None:
    smallest = 2 * _EXPIRED + _BATCH * options.runs
    sizes = [max(int(size * options.scale), smallest) for size in _SIZES]
    at_each_size(figures, options, sizes, _measure)


async def _measure(node: CostedNode) -> None:
    await _fill(node)
    with node.cost("list all versions, for 1,000", node.size / 1000):
        ids = await _version_ids(node, _BUCKET)
    assert len(ids) == node.size
    await _reads(node, ids)
    await _writes(node, ids)
    await _history(node)
    with node.cost("delete the bucket, for 1,000 versions", len(ids) / 1000):
        await node.command("bucket", "delete", _BUCKET, "--force", "--yes")
    await _expire(node)


async def _fill(node: CostedNode) -> None:
    for bucket in (_BUCKET, _EXPIRING):
        await node.s3("PUT", bucket)
        await node.s3("PUT", bucket, "versioning", _VERSIONING)
        for key in ("after", "later", _KEY):
            await node.s3("PUT", f"{bucket}/{key}")
    node.store.terminate_nodes()
    for bucket in (_BUCKET, _EXPIRING):
        fill_versions(node.store.data_directory(0) / "catalog", bucket, _KEY, node.size)
    node.store.restart_killed_node(0)
    await node.store.wait_ready()


async def _version_ids(node: CostedNode, bucket: str) -> list[str]:
    """Return the ids of the key's versions, newest first."""
    ids: list[str] = []
    query = "prefix=busy&versions"
    while True:
        page = await node.s3("GET", bucket, query)
        ids += re.findall("<VersionId>([^<]+)", page)
        if "<IsTruncated>true" not in page:
            return ids
        query = f"{_MARKER}&prefix=busy&version-id-marker={ids[-1]}&versions"


async def _reads(node: CostedNode, ids: list[str]) -> None:
    async def list_past(query: str) -> None:
        assert "<Key>later</Key>" in await node.s3("GET", _BUCKET, query)

    get = partial(node.s3, "GET", _PATH)
    await node.repeat("GET", get)
    await node.repeat("GET the oldest version", partial(get, f"versionId={ids[-1]}"))
    for name, query in {
        "list objects": "list-type=2",
        "list versions with a delimiter": "delimiter=%2F&versions",
        "list versions after the key": f"{_MARKER}&versions",
        "list the oldest versions": f"{_MARKER}&version-id-marker={ids[-10]}&versions",
    }.items():
        await node.repeat(name, partial(list_past, query))


async def _writes(node: CostedNode, ids: list[str]) -> None:
    """Remove the versions that are deleted from ``ids``."""

    async def delete(position: int) -> None:
        await node.s3("DELETE", _PATH, f"versionId={ids.pop(position)}")

    async def delete_batch() -> None:
        objects = "".join(
            f"<Object><Key>{_KEY}</Key><VersionId>{ids.pop(0)}</VersionId></Object>"
            for _ in range(_BATCH)
        )
        result = await node.s3("POST", _BUCKET, "delete", f"<Delete>{objects}</Delete>")
        assert result.count("<Deleted>") == _BATCH

    await node.repeat("delete the current version", partial(delete, 0))
    await node.repeat("delete the oldest version", partial(delete, -1))
    await node.repeat(f"delete the newest {_BATCH} versions", delete_batch)
    await node.repeat("add a delete marker", partial(node.s3, "DELETE", _PATH))
    await node.repeat("PUT", partial(node.s3, "PUT", _PATH))


async def _history(node: CostedNode) -> None:
    numbers = count()

    async def run_task(query: str, restored: int) -> None:
        task = json.loads(await node.s3("POST", _BUCKET, query))
        while task["state"] in ("checking", "applying"):
            await asyncio.sleep(0.1)
            task = json.loads(await node.s3("GET", _BUCKET, f"id={task['id']}&sos-task"))
        assert (task["state"], task["restored"]) == ("done", restored), task

    async def roll_back() -> None:
        await node.s3("PUT", _PATH, body="changed")
        await run_task("snapshot=s0&sos-rollback", 1)

    await node.repeat(
        "snapshot", lambda: node.s3("PUT", _BUCKET, f"name=s{next(numbers)}&sos-snapshots")
    )
    await node.repeat("PUT and rollback", roll_back)
    await node.repeat("diff", partial(node.s3, "GET", _BUCKET, "from=s0&sos-diff"))
    await node.repeat("list past objects", partial(node.s3, "GET", _BUCKET, "sos-past"))
    await node.repeat("fork", lambda: run_task(f"sos-fork&target=fork{next(numbers)}", 3))


async def _expire(node: CostedNode) -> None:
    """A start begins a lifecycle scan, which would otherwise come within an hour."""

    async def noncurrent() -> int:
        return int((await node.admin("GET", "/buckets/info", name=_EXPIRING))["versions"])

    await node.s3("PUT", _EXPIRING, "lifecycle", _LIFECYCLE)
    node.store.terminate_nodes()
    node.store.restart_killed_node(0)
    await node.store.wait_ready()
    before = await noncurrent()
    before_s = node.cpu_s()
    for _ in range(_EXPIRY_POLLS):
        await asyncio.sleep(1)
        if (expired := before - await noncurrent()) >= _EXPIRED:
            node.record("lifecycle, for 1,000 versions", before_s, expired / 1000)
            return
    raise RequestFailed(f"lifecycle did not expire {_EXPIRED} further versions")
