"""Revokes public access to a bucket in the middle of a request to an in-process endpoint."""

import json
from collections.abc import Awaitable, Callable
from copy import replace
from typing import Any

import pytest

from sos.catalog.schema.commands import PutBucketSetting
from sos.catalog.schema.model import AccessKeyId, BlobId, BucketSetting, InlineBody
from tests.support.s3.endpoint import ACCESS_KEY, Endpoint
from tests.support.s3.raw_client import RawClient
from tests.support.samples.catalog import put

OWNER = AccessKeyId(ACCESS_KEY)
OPEN, SECRET = b"for all", b"secret!"


class Revoker:
    """Revokes the permission and writes the secret just before the ``left``-th call to the core."""

    def __init__(self, endpoint: Endpoint, monkeypatch: pytest.MonkeyPatch) -> None:
        self.left = 0
        self.bucket = ""
        self._endpoint = endpoint
        self._propose = endpoint.link.propose
        for name in ("barrier", "propose"):
            monkeypatch.setattr(endpoint.link, name, self._before(getattr(endpoint.link, name)))

    def _before(self, call: Callable[..., Awaitable[Any]]) -> Callable[..., Awaitable[Any]]:
        async def intercepted(*arguments: Any, **named: Any) -> Any:
            self.left -= 1
            if self.left == 0:
                await self._revoke()
            return await call(*arguments, **named)

        return intercepted

    async def _revoke(self) -> None:
        bucket = self.bucket
        policy = PutBucketSetting(
            access_key=OWNER, bucket=bucket, setting=BucketSetting.POLICY, document=None
        )
        await self._propose(replace(policy, access_epoch=self._epoch()))
        index = self._endpoint.link.applied_index
        body = InlineBody(blob=BlobId(index.to_bytes(16, "big")), data=SECRET)
        secret = put("k", body, access_key=OWNER, bucket=bucket)
        await self._propose(replace(secret, access_epoch=self._epoch()))

    def _epoch(self) -> int:
        with self._endpoint.store.view() as view:
            record = view.bucket(self.bucket)
        assert record is not None
        return record.access_epoch


def create_public_bucket(owner: RawClient, bucket: str) -> None:
    """Create a bucket with a public policy and one publicly readable object."""
    statement = {
        "Effect": "Allow",
        "Principal": "*",
        "Action": ["s3:GetObject", "s3:PutObject", "s3:DeleteObject"],
        "Resource": f"arn:aws:s3:::{bucket}/*",
    }
    policy = json.dumps({"Statement": statement}).encode()
    for method, path, selector, body in (
        ("PUT", f"/{bucket}", "", b""),
        ("DELETE", f"/{bucket}", "publicAccessBlock", b""),
        ("PUT", f"/{bucket}", "policy", policy),
        ("PUT", f"/{bucket}/k", "", OPEN),
    ):
        query = [(selector, "")] if selector else []
        assert owner.request(method, path, query=query, body=body).status in (200, 204)
