"""`sos bucket` and `sos key` while a member still runs 0.3.0."""

import asyncio

import pytest

from sos.admin.client import AdminRefused
from sos.net.address import Address
from sos.tools.movers.backup.hold import hold_garbage
from tests.support.cluster.nodes import ROOT_SECRET_KEY, Cluster
from tests.support.cluster.operator import refusal, run_json, s3_client
from tests.support.cluster.releases import RELEASE_0_3_0, checkout


async def begin_backup(node):
    async with hold_garbage([Address(host="127.0.0.1", port=node.admin_port)], ROOT_SECRET_KEY):
        pass


def test_only_changes_of_level_8_wait_for_the_last_member(tmp_path):
    (tmp_path / "old").mkdir()
    with Cluster(tmp_path) as cluster:
        node, _, old = cluster.nodes
        old.program = checkout(RELEASE_0_3_0, tmp_path / "old")
        cluster.start()
        cluster.wait_in_sync()
        s3 = s3_client(old)
        run_json(node, "account", "create", "team")
        run_json(node, "bucket", "create", "mixed")
        imported = ("--access-key", "imported", "--secret-key-file", "-")
        run_json(node, "key", "create", *imported, stdin="long enough")

        for words in (
            ("bucket", "quota", "mixed", "--objects", "1"),
            ("bucket", "create", "theirs", "--account", "team"),
            ("bucket", "public", "mixed", "--prefix", "a*"),
            ("lifecycle", "pause"),
            ("key", "create", "--expires", "1d"),
            ("key", "limit", "imported", "--access", "read"),
        ):
            assert "needs every member to run this release" in refusal(node, *words)
        block = s3.get_public_access_block(Bucket="mixed")["PublicAccessBlockConfiguration"]
        assert all(block.values())
        for asked in (node, old):
            with pytest.raises(AdminRefused, match="a backup needs every member"):
                asyncio.run(begin_backup(asked))
        assert "older release" in refusal(old, "bucket", "list")
        assert "older release" in refusal(old, "user", "list")
        assert "every member to run this release" in refusal(node, "user", "create", "alice")
        assert "too old for --expires" in refusal(old, "key", "create", "--expires", "1d")

        s3_client(old, "imported", "long enough").put_object(Bucket="mixed", Key="a")
        run_json(node, "bucket", "public", "mixed")
        run_json(node, "bucket", "delete", "mixed", "--force")
        assert s3.list_buckets()["Buckets"] == []
        assert node.status()["level"] < 8
