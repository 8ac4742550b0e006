"""An import or a bucket restore refuses a node that is older than 0.9.0."""

import asyncio

import pytest

from sos.base.errors import StartRefused
from sos.tools.transfer.bulk_client import BulkRefused
from sos.tools.transfer.ingest_client import IngestClient


class NodeWithoutRoutes:
    address = "127.0.0.1:9001"

    async def request(self, route, arguments):
        raise BulkRefused("the node runs a release without this call", 404)


def test_older_node_gets_one_refusal():
    with pytest.raises(StartRefused, match=r"older than 0\.9\.0, so nothing was changed"):
        asyncio.run(IngestClient(NodeWithoutRoutes()).kms_key())
