"""The temporary bucket of a run in one store: its creation, its objects to read, its removal."""

import asyncio
import base64
import hashlib
import html
import secrets
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import closing
from functools import partial
from typing import Final

from sos.tools.checkers.bench.client import Body, Client, RequestFailed
from sos.tools.checkers.bench.plan import Store
from sos.tools.checkers.prove.client import encode_key
from sos.tools.checkers.prove.s3 import xml_rows, xml_text

_RETRY_S: Final = 15.0
_RETRY_PAUSE_S: Final = 0.1
_WRITERS: Final = 8
# An eventually consistent store may not yet know a new bucket or object (404), or may still count
# deleted objects (409).
_RETRIED_STATUSES: Final = frozenset({404, 409, 429, 500, 503})


def stored_key(size_bytes: int, number: int) -> str:
    """Return the key under which ``Bucket.fill`` stores body ``number`` of a size."""
    return f"read/{size_bytes}/{number}"


class Bucket:
    """A bucket with a random name. A run sends no request for any other bucket."""

    def __init__(self, store: Store) -> None:
        self.store = store
        self.name = f"sos-bench-{secrets.token_hex(8)}"
        self.may_exist = False

    def client(self, number: int = 0, *, size_bytes: int = 0) -> Client:
        """Return a new client. Consecutive numbers rotate through the endpoints."""
        endpoint = self.store.endpoints[number % len(self.store.endpoints)]
        return Client(endpoint, self.store.credentials, self.name, size_bytes=size_bytes)

    async def create(self) -> None:
        """Create the bucket, and wait until every endpoint has it. Raises: RequestFailed."""
        region = self.store.credentials.region
        document = ""
        if region != "us-east-1":  # CreateBucket requires the element to be absent for us-east-1.
            inner = f"<LocationConstraint>{html.escape(region)}</LocationConstraint>"
            document = f"<CreateBucketConfiguration>{inner}</CreateBucketConfiguration>"
        self.may_exist = True  # The request may take effect even if it is cancelled.
        with closing(self.client()) as client:
            try:
                await client.request("PUT", body=document.encode())
            except RequestFailed as error:
                self.may_exist = error.may_have_applied
                raise
        for number in range(len(self.store.endpoints)):
            with closing(self.client(number)) as client:
                await _retry(partial(client.request, "HEAD"))

    async def fill(self, bodies: Sequence[Body]) -> None:
        """Store the bodies, and wait until every endpoint has them.

        Raises: RequestFailed, WrongResponse.
        """
        size_bytes = len(bodies[0].data)
        objects = [(stored_key(size_bytes, number), body) for number, body in enumerate(bodies)]

        async def write(number: int) -> None:
            with closing(self.client(number, size_bytes=size_bytes)) as client:
                for key, body in objects[number::_WRITERS]:
                    await _retry(partial(client.put, key, body))

        async def await_objects(number: int) -> None:
            with closing(self.client(number)) as client:
                for key, body in objects:
                    await _retry(partial(client.head, key, body))

        await run_all([write(number) for number in range(_WRITERS)])
        await run_all([await_objects(number) for number in range(len(self.store.endpoints))])

    async def remove(self) -> None:
        """Delete the bucket with its objects, if it exists. Raises: RequestFailed."""

        async def attempt(client: Client) -> None:
            try:
                while keys := await _list_keys(client):
                    await _delete_keys(client, keys)
                await client.request("DELETE")
            except RequestFailed as error:
                if error.status != 404:
                    raise

        if self.may_exist:
            with closing(self.client()) as client:
                await _retry(partial(attempt, client))
            self.may_exist = False


async def run_all(calls: Sequence[Awaitable[None]]) -> None:
    """Await all calls concurrently, and only then raise the first of their errors."""
    for outcome in await asyncio.gather(*calls, return_exceptions=True):
        if outcome is not None:
            raise outcome


async def _retry(call: Callable[[], Awaitable[object]]) -> None:
    deadline = time.monotonic() + _RETRY_S
    while True:
        try:
            await call()
        except RequestFailed as error:
            if error.status not in _RETRIED_STATUSES or time.monotonic() > deadline:
                raise
            await asyncio.sleep(_RETRY_PAUSE_S)
        else:
            return


async def _list_keys(client: Client) -> list[str]:
    page = (await client.request("GET", query="list-type=2")).body.decode(errors="replace")
    return [xml_text(row, "Key") for row in xml_rows(page, "Contents")]


async def _delete_keys(client: Client, keys: Sequence[str]) -> None:
    """Delete listed keys. Raises: RequestFailed, with status 409 if the first is still listed."""
    rows = "".join(f"<Object><Key>{html.escape(key)}</Key></Object>" for key in keys)
    document = f"<Delete><Quiet>true</Quiet>{rows}</Delete>".encode()
    md5 = base64.b64encode(hashlib.md5(document, usedforsecurity=False).digest()).decode()
    try:
        await client.request("POST", query="delete", body=document, headers=(("content-md5", md5),))
    except RequestFailed as error:
        if error.status not in (400, 405, 501):
            raise
        for key in keys:  # The store has no DeleteObjects.
            await client.request("DELETE", encode_key(key))
    page = (await client.request("GET", query="list-type=2&max-keys=1")).body
    if xml_text(page.decode(errors="replace"), "Key") == keys[0]:
        raise RequestFailed(f"the store still lists {keys[0]} after its deletion", 409)
