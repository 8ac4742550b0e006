"""A permission that is revoked during a request gives no access to data written afterwards.

The tests use one in-process endpoint. For each n, they revoke the permission and write a secret
just before the request's n-th read barrier or proposal.
"""

import asyncio
import itertools
import json
from collections.abc import Callable, Iterator
from copy import replace
from typing import Any

import pytest

from sos.catalog.schema.commands import CopyObject
from tests.support.s3.accounts import GUEST, add_guest
from tests.support.s3.endpoint import Endpoint, serve
from tests.support.s3.raw_client import RawClient, RawResponse
from tests.support.s3.revocation import OPEN, SECRET, Revoker, create_public_bucket


@pytest.fixture(scope="module")
def endpoint(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Endpoint]:
    with serve(tmp_path_factory.mktemp("node")) as endpoint:
        add_guest(endpoint)
        yield endpoint


def _copy(client: RawClient, bucket: str) -> RawResponse:
    """Copy the object to the guest's own bucket, where the guest can always read it."""
    client.request("PUT", "/of-the-guest")
    headers = {"x-amz-copy-source": f"{bucket}/k"}
    response = client.request("PUT", f"/of-the-guest/{bucket}", headers=headers)
    assert SECRET not in client.request("GET", f"/of-the-guest/{bucket}").body
    return response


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
def test_revocation_takes_effect_at_every_step_of_a_request(
    endpoint: Endpoint, monkeypatch: pytest.MonkeyPatch, name: str, clock: str
) -> None:
    """The request cannot read, copy, overwrite or delete the secret. Clock skew adds one step."""
    state = replace(endpoint.link.state, is_clock_off=clock == "off")
    monkeypatch.setattr(endpoint.link, "state", state)
    revoker = Revoker(endpoint, monkeypatch)
    statuses = []
    with endpoint.client() as owner:
        guest = RawClient(endpoint.host, endpoint.port, GUEST)
        for step in itertools.count(1):
            bucket = f"{name.replace(' ', '-')}-{clock}-{step}"
            create_public_bucket(owner, bucket)
            revoker.bucket, revoker.left = bucket, step
            response = REQUESTS[name](guest, bucket)
            if revoker.left > 0:
                break  # The request finished in fewer steps.
            assert SECRET not in response.body
            assert owner.request("GET", f"/{bucket}/k").body == SECRET, (step, response)
            statuses.append(response.status)
        guest.close()
    assert response.status in (200, 204), "the request must succeed while the grant exists"
    assert step > 1
    assert statuses.count(403) + (name == "delete many") > 0, statuses


@pytest.mark.parametrize("way", ["overwritten", "untagged", "another ACL"])
def test_copy_fails_if_its_source_changes_after_authorization(
    endpoint: Endpoint, monkeypatch: pytest.MonkeyPatch, way: str
) -> None:
    """A copy fails if its source loses the granting tag or ACL just before the proposal."""
    bucket = f"source-{way.replace(' ', '-').lower()}"
    is_acl = way == "another ACL"
    guest = RawClient(endpoint.host, endpoint.port, GUEST)
    with endpoint.client() as owner, endpoint.client() as other, guest:
        create_public_bucket(owner, bucket)
        document = json.dumps({"Statement": _if_tagged(bucket)}).encode()
        controls = (
            b"<OwnershipControls><Rule><ObjectOwnership>ObjectWriter</ObjectOwnership>"
            b"</Rule></OwnershipControls>"
        )
        for selector, body in (("policy", document), ("ownershipControls", controls)):
            if is_acl is (selector == "ownershipControls"):
                response = owner.request("PUT", f"/{bucket}", query=[(selector, "")], body=body)
                assert response.status in (200, 204)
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
                response = other.request("PUT", f"/{bucket}/k", query=query, headers=private)
                assert response.status == 200

        propose = endpoint.link.propose
        intercepted_copies: list[CopyObject] = []

        async def revoke_then_propose(command: Any, **named: Any) -> Any:
            if (
                isinstance(command, CopyObject)
                and command.source_access_epoch
                and not intercepted_copies
            ):
                intercepted_copies.append(command)
                await asyncio.to_thread(close)
            return await propose(command, **named)

        monkeypatch.setattr(endpoint.link, "propose", revoke_then_propose)
        source = {"x-amz-copy-source": f"{bucket}/k"}
        response = guest.request("PUT", f"/of-the-guest/{bucket}", headers=source)
        assert intercepted_copies, "no copy was proposed with a source access check"
        assert response.status == 403
        assert guest.request("GET", f"/of-the-guest/{bucket}").status == 404


def _if_tagged(bucket: str) -> dict[str, Any]:
    return {
        "Effect": "Allow",
        "Principal": "*",
        "Action": ["s3:GetObject", "s3:GetObjectTagging"],
        "Resource": f"arn:aws:s3:::{bucket}/*",
        "Condition": {"StringEquals": {"s3:ExistingObjectTag/level": "open"}},
    }
