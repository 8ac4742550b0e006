"""Writes to a bucket of a real node with the ingest client, and reads it through S3."""

import asyncio
import itertools

from sos.net.address import Address
from sos.service.ingest.messages import ImportedVersion, NewBucket, Setting
from sos.tools.transfer.bulk_client import BulkClient
from sos.tools.transfer.ingest_client import IngestClient
from tests.support.cluster.nodes import ROOT_SECRET_KEY
from tests.support.cluster.operator import s3_client

NAMES = (f"bucket-{number}" for number in itertools.count())


class Bucket:
    """A new bucket, with blocking calls of the ingest client and of S3."""

    def __init__(self, node, **fields):
        self.node, self.name, self.s3 = node, next(NAMES), s3_client(node)
        new = NewBucket(name=self.name, **fields)
        self.created = self.run(lambda client: client.create_bucket(new))

    def run(self, action):
        async def connected():
            address = Address(host="127.0.0.1", port=self.node.admin_port)
            async with BulkClient(address, ROOT_SECRET_KEY, retry_s_max=5) as bulk:
                return await action(IngestClient(bulk))

        return asyncio.run(connected())

    def change(self, method, changes):
        outcomes = self.run(lambda client: getattr(client, method)(self.name, changes))
        return [outcome.status for outcome in outcomes]

    def store(self, *versions):
        return self.change("store", versions)

    def put_setting(self, setting, document, *, is_stored=False, replaces=False):
        new = Setting(setting=setting, document=document, is_stored=is_stored)
        return self.run(lambda client: client.put_setting(self.name, new, replaces=replaces)).status

    def listed(self):
        async def collect(client):
            return [version async for version in client.list_versions(self.name)]

        return self.run(collect)

    def targets(self):
        return [
            ImportedVersion(key=one.key, version=one.version, origin=one.origin or bytes(16))
            for one in self.listed()
        ]

    def call(self, operation, key=None, **arguments):
        named = {} if key is None else {"Key": key}
        return getattr(self.s3, operation)(Bucket=self.name, **named, **arguments)

    def read(self, key, **arguments):
        return self.call("get_object", key, **arguments)["Body"].read()

    def uploads(self):
        return self.call("list_multipart_uploads").get("Uploads", [])
