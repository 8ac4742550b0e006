"""A directory and a bucket of a real node behave alike as destinations."""

import asyncio
import os

import pytest

from sos.base.errors import StartRefused
from sos.tools.transfer.destination import DestinationError, DestinationFull, FileMissing
from sos.tools.transfer.locations import open_destination
from sos.tools.transfer.locks import LockKind, hold_lock
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster
from tests.support.cluster.operator import run_json


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("destinations"), count=1) as cluster:
        cluster.start()
        run_json(cluster.nodes[0], "bucket", "create", "backups")
        yield cluster.nodes[0]


@pytest.fixture(params=["directory", "s3"])
def location(request, tmp_path):
    if request.param == "s3":
        return f"s3://backups/{tmp_path.name}/a b+é%"
    return str(tmp_path / "new" / "folder")


def use(node, location, work, **variables):
    environ = {
        "AWS_ENDPOINT_URL": f"http://127.0.0.1:{node.s3_port}",
        "AWS_ACCESS_KEY_ID": ROOT_ACCESS_KEY,
        "AWS_SECRET_ACCESS_KEY": ROOT_SECRET_KEY,
    }

    async def run():
        async with open_destination(location, environ=environ | variables) as destination:
            return await work(destination)

    return asyncio.run(run())


async def sizes(destination, folder=""):
    return {file.name: file.size async for file in destination.list(folder)}


async def put_get_list_delete(destination):
    data = os.urandom(3_000_000)
    assert await sizes(destination) == {}
    for name, content in [("config", b"old"), ("config", b"c"), ("p/a", data), ("p/e", b"")]:
        await destination.put(name, content)
    assert await destination.get("p/a") == data
    assert await destination.get("p/a", 5, 10) == data[5:15]
    assert await destination.get("p/a", len(data) - 2, 10) == data[-2:]
    assert await destination.get("p/a", len(data), 10) == b""
    assert await destination.get("p/e") == await destination.get("p/e", 0, 4) == b""
    assert await sizes(destination, "p/") == {"p/a": len(data), "p/e": 0}
    await destination.delete("p/a")
    await destination.delete("p/a")
    assert await sizes(destination) == {"config": 1, "p/e": 0}
    with pytest.raises(FileMissing):
        await destination.get("p/a")
    with pytest.raises(DestinationError, match="not a valid name"):
        await destination.put("../outside", b"")


def test_put_get_list_delete(node, location):
    use(node, location, put_get_list_delete)


def test_put_get_list_delete_on_minio(node, minio):
    minio.client().create_bucket(Bucket="backups")
    variables = minio.variables | {"AWS_ENDPOINT_URL": minio.endpoint}
    use(node, "s3://backups/a b+é%", put_get_list_delete, **variables)


def test_listing_has_several_pages(node, location):
    async def work(destination):
        for start in range(0, 1050, 50):
            await asyncio.gather(*(destination.put(f"{start + n}", b"") for n in range(50)))
        assert len(await sizes(destination)) == 1050

    use(node, location, work)


def test_errors_name_the_next_step(node):
    with pytest.raises(DestinationError, match="check AWS_ACCESS_KEY_ID and AWS_SECRET"):
        use(node, "s3://backups", sizes, AWS_SECRET_ACCESS_KEY="wrong")
    with pytest.raises(DestinationError, match="create the bucket"):
        use(node, "s3://absent", lambda destination: destination.get("config"))
    for mistyped in ("s3:/backups", "s3://", "http://127.0.0.1/backups", ""):
        with pytest.raises(StartRefused, match="not a backup location"):
            use(node, mistyped, sizes)


def test_full_bucket_can_still_be_locked(node):
    run_json(node, "bucket", "create", "small")
    run_json(node, "bucket", "quota", "small", "--bytes", "10")

    async def work(destination):
        await destination.put("fits", bytes(10))
        with pytest.raises(DestinationFull, match="sos backup prune"):
            await destination.put("more", b"1")
        async with hold_lock(destination, LockKind.PRUNE) as lock:
            await lock.check()

    use(node, "s3://small", work)
