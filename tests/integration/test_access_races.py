"""A grant is taken back at each step of a request, one after the other: what is written afterwards is judged without it.

One endpoint in this process. The grant goes, and a secret is written, right before the n-th barrier or proposal of a
request, for every n that it has.
"""

from __future__ import annotations

import asyncio
import itertools
import json
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import replace
from typing import Any

import pytest

from sos.catalog.schema.commands import CopyObject, CreateAccessKey, CreateAccount, PutBucketSetting
from sos.catalog.schema.model import (
    ANONYMOUS,
    AccessKeyId,
    AccountId,
    BlobId,
    BucketSetting,
    InlineBody,
)
from sos.catalog.schema.results import Rejection
from sos.service.requests import Found, Target
from tests.support.s3.endpoint import ACCESS_KEY, Endpoint, serve
from tests.support.s3.raw_client import Credentials, RawClient, RawResponse
from tests.support.samples.catalog import put

OWNER = AccessKeyId(ACCESS_KEY)
GUEST = Credentials(access_key="GUEST", secret_key="guest")
ACCOUNT = AccountId("0b" * 32)
OPEN, SECRET = b"for all", b"secret!"


@pytest.fixture(scope="module")
def endpoint(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Endpoint]:
    with serve(tmp_path_factory.mktemp("node")) as endpoint:
        add_guest(endpoint)
        yield endpoint


def add_guest(endpoint: Endpoint) -> None:
    """Another account, with a key."""
    key = AccessKeyId(GUEST.access_key)
    for command in (
        CreateAccount(account=ACCOUNT, name="guests", created_ms=1),
        CreateAccessKey(access_key=key, secret_key="guest", created_ms=1, account=ACCOUNT),
    ):
        endpoint.start(endpoint.link.propose(command)).result(10)


class Intruder:
    """Takes the grant back and writes the secret right before the ``left``-th thing that is asked of the core."""

    def __init__(self, endpoint: Endpoint, monkeypatch: pytest.MonkeyPatch) -> None:
        self.left = 0
        self.bucket = ""
        self._endpoint = endpoint
        self._propose = endpoint.link.propose
        for name in ("barrier", "propose"):
            monkeypatch.setattr(endpoint.link, name, self._before(getattr(endpoint.link, name)))

    def _before(self, call: Callable[..., Awaitable[Any]]) -> Callable[..., Awaitable[Any]]:
        async def intruded(*arguments: Any, **named: Any) -> Any:
            self.left -= 1
            if self.left == 0:
                await self._close()
            return await call(*arguments, **named)

        return intruded

    async def _close(self) -> None:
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


def opened(owner: RawClient, bucket: str) -> None:
    """A bucket that its policy opens, with an object that everybody may see."""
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


def _copy(client: RawClient, bucket: str) -> RawResponse:
    """Into a place that the guest can read for ever."""
    client.request("PUT", "/of-the-guest")
    headers = {"x-amz-copy-source": f"{bucket}/k"}
    answer = client.request("PUT", f"/of-the-guest/{bucket}", headers=headers)
    assert SECRET not in client.request("GET", f"/of-the-guest/{bucket}").body
    return answer


def _delete_many(client: RawClient, bucket: str) -> RawResponse:
    body = b"<Delete><Object><Key>k</Key></Object></Delete>"
    headers = {"content-md5": "5DKh5iefM5MSKvRILIuFwQ=="}
    return client.request("POST", f"/{bucket}", query=[("delete", "")], headers=headers, body=body)


REQUESTS: dict[str, Callable[[RawClient, str], RawResponse]] = {
    "get": lambda client, bucket: client.request("GET", f"/{bucket}/k"),
    "put": lambda client, bucket: client.request("PUT", f"/{bucket}/k", body=b"mine"),
    "put a blob": lambda client, bucket: client.request("PUT", f"/{bucket}/k", body=b"m" * 40_000),
    "delete": lambda client, bucket: client.request("DELETE", f"/{bucket}/k"),
    "delete many": _delete_many,
    "copy": _copy,
}


@pytest.mark.parametrize("clock", ["right", "off"])
@pytest.mark.parametrize("name", REQUESTS)
def test_a_grant_is_taken_back_at_each_step(
    endpoint: Endpoint, monkeypatch: pytest.MonkeyPatch, name: str, clock: str
) -> None:
    """The secret is neither shown, nor copied, nor overwritten, nor deleted (decision 47). A wrong clock adds a step."""
    state = replace(endpoint.link.state, is_clock_off=clock == "off")
    monkeypatch.setattr(endpoint.link, "state", state)
    intruder = Intruder(endpoint, monkeypatch)
    statuses = []
    with endpoint.client() as owner:
        guest = RawClient(endpoint.host, endpoint.port, GUEST)
        for step in itertools.count(1):
            bucket = f"{name.replace(' ', '-')}-{clock}-{step}"
            opened(owner, bucket)
            intruder.bucket, intruder.left = bucket, step
            answer = REQUESTS[name](guest, bucket)
            if intruder.left > 0:
                break  # the request is over before it has so many steps
            assert SECRET not in answer.body
            assert owner.request("GET", f"/{bucket}/k").body == SECRET, (step, answer)
            statuses.append(answer.status)
        guest.close()
    assert answer.status in (200, 204), "it is allowed as long as the grant stands"
    assert step > 1
    assert statuses.count(403) + (name == "delete many") > 0, statuses


def test_another_node_answers_only_for_owners(endpoint: Endpoint) -> None:
    """A node with damaged rows asks another one by key alone, which judges nothing: it tells what needs no judge."""
    with endpoint.client() as owner:
        assert owner.request("PUT", "/plain").status == 200
        assert owner.request("PUT", "/plain/k", body=OPEN).status == 200
        opened(owner, "judged")

    def ask(key: str, bucket: str) -> object:
        target = Target(access_key=AccessKeyId(key), bucket=bucket, key="k")
        reader, session = endpoint.services.reader, endpoint.services.sessions.internal()
        return endpoint.start(reader.find_local(session, target, with_body=True)).result(10)

    assert isinstance(ask(ACCESS_KEY, "plain"), Found)
    for key, bucket in (
        (ACCESS_KEY, "judged"),
        (GUEST.access_key, "plain"),
        (GUEST.access_key, "judged"),
        (ANONYMOUS, "plain"),
        (ANONYMOUS, "judged"),
    ):
        assert ask(key, bucket) is Rejection.ACCESS_CHANGED


@pytest.mark.parametrize("way", ["overwritten", "untagged", "another ACL"])
def test_what_let_a_copy_be_made_is_what_is_copied(
    endpoint: Endpoint, monkeypatch: pytest.MonkeyPatch, way: str
) -> None:
    """The owner closes an object, by its tag or its ACL, right before the copy of it is proposed."""
    bucket = f"source-{way.replace(' ', '-').lower()}"
    is_acl = way == "another ACL"
    guest = RawClient(endpoint.host, endpoint.port, GUEST)
    with endpoint.client() as owner, endpoint.client() as other, guest:
        opened(owner, bucket)
        document = json.dumps({"Statement": _if_tagged(bucket)}).encode()
        controls = b"<OwnershipControls><Rule><ObjectOwnership>ObjectWriter</ObjectOwnership></Rule></OwnershipControls>"
        for selector, body in (("policy", document), ("ownershipControls", controls)):
            if is_acl is (selector == "ownershipControls"):
                answer = owner.request("PUT", f"/{bucket}", query=[(selector, "")], body=body)
                assert answer.status in (200, 204)
        if is_acl:
            assert owner.request("DELETE", f"/{bucket}", query=[("policy", "")]).status == 204
        headers = {"x-amz-acl": "public-read"} if is_acl else {"x-amz-tagging": "level=open"}
        assert owner.request("PUT", f"/{bucket}/k", headers=headers, body=OPEN).status == 200
        guest.request("PUT", "/of-the-guest")

        def close() -> None:
            if way == "overwritten":
                assert other.request("PUT", f"/{bucket}/k", body=SECRET).status == 200
            elif way == "untagged":
                query = [("tagging", "")]
                assert other.request("DELETE", f"/{bucket}/k", query=query).status == 204
            else:
                private = {"x-amz-acl": "private"}
                query = [("acl", "")]
                answer = other.request("PUT", f"/{bucket}/k", query=query, headers=private)
                assert answer.status == 200

        propose = endpoint.link.propose
        turns: list[CopyObject] = []

        async def late(command: Any, **named: Any) -> Any:
            if isinstance(command, CopyObject) and command.source_access_epoch and not turns:
                turns.append(command)
                await asyncio.to_thread(close)
            return await propose(command, **named)

        monkeypatch.setattr(endpoint.link, "propose", late)
        source = {"x-amz-copy-source": f"{bucket}/k"}
        answer = guest.request("PUT", f"/of-the-guest/{bucket}", headers=source)
        assert turns, "the copy was proposed once by what the object said"
        assert answer.status == 403
        assert guest.request("GET", f"/of-the-guest/{bucket}").status == 404


def _if_tagged(bucket: str) -> dict[str, Any]:
    return {
        "Effect": "Allow",
        "Principal": "*",
        "Action": ["s3:GetObject", "s3:GetObjectTagging"],
        "Resource": f"arn:aws:s3:::{bucket}/*",
        "Condition": {"StringEquals": {"s3:ExistingObjectTag/level": "open"}},
    }
