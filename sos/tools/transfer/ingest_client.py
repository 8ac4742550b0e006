"""The client of the ingest routes, through which `sos import` and `sos restore --bucket` write.

Every method is idempotent and retries while the cluster is unavailable. It then raises
``BulkInterrupted``. ``BulkRefused`` means that the whole request is refused, for example because
the bucket does not exist or the disk is full. Any other failure is the ``Outcome`` of one change.
"""

from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Sequence
from contextlib import aclosing
from functools import partial
from typing import Final

from sos.base.errors import SosError, StartRefused
from sos.base.limits import BLOCK_BYTES
from sos.base.names.kms_key import KmsKey
from sos.catalog.schema.buckets.protection import BucketProtection
from sos.catalog.schema.model import BucketSetting
from sos.service.ingest.messages import (
    CHANGES_MAX,
    WHOLE_BYTES_MAX,
    BucketLookup,
    ImportedVersion,
    ListedVersion,
    NamedKey,
    NewBucket,
    NewVersion,
    Outcome,
    Revision,
    Setting,
    Status,
    decode,
    encode,
)
from sos.tools.transfer.bulk_client import BulkClient, BulkRefused, ClientCall

# The bytes of a version, or a function that opens them. The function is called again for a retry.
# If the generator raises SosError or OSError, even after its last byte, the version is not stored
# and gets BODY_FAILED. Any other exception ends the call.
Body = bytes | Callable[[], AsyncGenerator[bytes]]

_BODY_ERRORS: Final = (SosError, OSError)


class UnreadableVersion(SosError):
    """The cluster lists a version, but cannot read its bytes."""


class IngestClient:
    """Creates buckets, and lists, stores, revises and deletes imported versions."""

    def __init__(self, bulk: BulkClient) -> None:
        self._bulk = bulk

    # --- buckets ----------------------------------------------------------------------------------
    async def find_bucket(self, name: str) -> BucketLookup:
        """Return the bucket, if it exists, and the cluster's root account."""
        return decode(BucketLookup, await self._request("find_bucket", [name]))

    async def record_conversion(self, bucket: str) -> None:
        """Record that the bucket came from a volume of MinIO. Raises: SosError."""
        await self._request("record_conversion", [bucket])

    async def is_converted(self, bucket: str) -> bool:
        """Whether a bucket of this name came from a volume of MinIO."""
        return await self._request("is_converted", [bucket]) == bytes([True])

    async def kms_key(self) -> KmsKey:
        """Return the cluster's KMS key. An import or a restore calls this before anything else.

        Raises: StartRefused for a node older than 0.9.0, which lacks the route.
        """
        if (named := await self._if_offered("kms_key", [])) is None:
            raise StartRefused(
                f"the node at {self._bulk.address} runs a release older than 0.9.0, so nothing "
                "was changed: upgrade the cluster first"
            )
        key = decode(NamedKey, named)
        return KmsKey(names=key.names, minio_compat=key.minio_compat)

    async def create_bucket(self, bucket: NewBucket) -> Outcome:
        """Create a bucket, or give an existing one the versioning and object lock that it lacks.

        The status is UNCHANGED if the bucket existed. It is CLIENT_WROTE if the bucket belongs to
        another account.
        """
        return decode(Outcome, await self._request("create_bucket", [encode(bucket)]))

    async def put_setting(
        self, bucket: str, setting: Setting, *, replaces: bool = False, is_carried: bool = False
    ) -> Outcome:
        """Validate a configuration document as S3 does, and store it.

        Without ``replaces``, a different document that the bucket already has gives CLIENT_WROTE.
        Set the public access block and the ownership controls before a policy or an ACL. A policy
        that ``is_carried`` comes from ``carry``, and its principals need not exist.
        """
        route = "put_carried_setting" if is_carried else "put_setting"
        return decode(Outcome, await self._request(route, [bucket, encode(setting), replaces]))

    async def delete_setting(self, bucket: str, setting: BucketSetting) -> Outcome:
        """Remove a configuration document. Raises: SosError if the node's release cannot."""
        return await self._replace("delete_setting", [bucket, setting.value])

    async def has_tag_conditions(self) -> bool:
        """Whether an identity's or a key's policy uses the tags of objects, or may use them."""
        return await self._if_offered("has_tag_conditions", []) != bytes([False])

    async def protection(self, bucket: str) -> BucketProtection:
        """Describe an existing bucket."""
        return BucketProtection.unpack(await self._request("protection", [bucket]))

    async def carry(
        self, source: BucketProtection, bucket: str, *, allows_namesakes: bool = False
    ) -> BucketProtection:
        """Translate ``source`` for an existing bucket. This stores nothing."""
        carried = await self._request("carry", [bucket, source.pack(), allows_namesakes])
        return BucketProtection.unpack(carried)

    async def carry_for_new(
        self, source: BucketProtection, bucket: str, owner: str, *, allows_namesakes: bool
    ) -> BucketProtection | None:
        """Like ``carry``, for a bucket that does not exist. None if the node's release cannot."""
        arguments: list[object] = [bucket, source.pack(), allows_namesakes, owner]
        carried = await self._if_offered("carry_for_new", arguments)
        return None if carried is None else BucketProtection.unpack(carried)

    async def _replace(self, route: str, arguments: list[object]) -> Outcome:
        if (outcome := await self._if_offered(route, arguments)) is None:
            raise SosError("the node is too old for --replace: upgrade it first")
        return decode(Outcome, outcome)

    async def _request(self, route: str, arguments: list[object]) -> bytes:
        (response,) = await self._bulk.request(f"ingest.{route}", arguments)
        return bytes(response)

    async def _if_offered(self, route: str, arguments: list[object]) -> bytes | None:
        """Return the response, or None if the node lacks the route or the bucket."""
        try:
            return await self._request(route, arguments)
        except BulkRefused as error:
            if error.status != 404:
                raise
            return None

    # --- versions ---------------------------------------------------------------------------------
    async def lists_acls(self, bucket: str) -> bool:
        """Whether the node's release accepts ``with_acls`` in ``list_versions``."""
        try:
            await self._bulk.request("ingest.list_with_acls", [bucket, "\0", None])
        except BulkRefused as error:
            if error.status != 404:
                raise
            return False
        return True

    async def list_versions(
        self, bucket: str, prefix: str = "", *, with_acls: bool = False
    ) -> AsyncIterator[ListedVersion]:
        """Yield all versions, by key in UTF-8 byte order and then newest first.

        Each page of a few hundred versions is consistent in itself.
        """
        route = "ingest.list_with_acls" if with_acls else "ingest.list"
        after: bytes | None = None
        while True:
            rows, after = await self._bulk.request(route, [bucket, prefix, after])
            for row in rows:
                yield decode(ListedVersion, row)
            if after is None:
                return

    async def version_ids(self, versions: Sequence[int]) -> list[str]:
        """Return the ids that clients see for up to ``CHANGES_MAX`` listed versions."""
        return (await self._request("version_ids", [list(versions)])).decode().split()

    async def sha256(self, bucket: str, version: ListedVersion) -> bytes:
        """Have the node read a version, and return its SHA-256. Raises: UnreadableVersion."""
        arguments = [bucket, version.key, version.version]
        digest, reason = await self._bulk.request("ingest.sha256", arguments)
        if digest is None:
            raise UnreadableVersion(reason)
        return bytes(digest)

    async def store(
        self, bucket: str, versions: Sequence[tuple[NewVersion, Body]]
    ) -> list[Outcome]:
        """Store the versions, and return the outcome of each. A delete marker has the body b"".

        Give the versions of a key oldest first, and never in two calls that run at once. Bodies
        are opened one after the other. So fetch small ones beforehand and pass a few hundred in a
        call, and pass large ones in several concurrent calls.
        """
        return await self._in_batches(partial(self._store, bucket), versions)

    async def revise(self, bucket: str, revisions: Sequence[Revision]) -> list[Outcome]:
        """Change the tags or locks of imported versions, except those that a client changed."""
        return await self._in_batches(partial(self._change, "ingest.revise", bucket), revisions)

    async def put_acl(self, bucket: str, version: ListedVersion, acl: str) -> Outcome:
        """Give an imported version a canned ACL, or "". That counts as a change by a client."""
        assert version.origin is not None
        target = ImportedVersion(key=version.key, version=version.version, origin=version.origin)
        return await self._replace("put_acl", [bucket, encode(target), acl])

    async def delete(self, bucket: str, versions: Sequence[ImportedVersion]) -> list[Outcome]:
        """Permanently delete imported versions, unless they are locked or a client changed them."""
        return await self._in_batches(partial(self._change, "ingest.delete", bucket), versions)

    async def _in_batches[Change](
        self,
        send: Callable[[Sequence[Change]], Awaitable[list[Outcome]]],
        changes: Sequence[Change],
    ) -> list[Outcome]:
        outcomes: list[Outcome] = []
        for at in range(0, len(changes), CHANGES_MAX):
            outcomes += await self._bulk.retrying(partial(send, changes[at : at + CHANGES_MAX]))
        return outcomes

    async def _change(self, route: str, bucket: str, changes: Sequence[object]) -> list[Outcome]:
        async with self._bulk.call(route, [bucket]) as call:
            for change in changes:
                await call.send_message([_encoded(change)])
            return await receive_outcomes(call)

    async def _store(
        self, bucket: str, versions: Sequence[tuple[NewVersion, Body]]
    ) -> list[Outcome]:
        failures: dict[int, Outcome] = {}
        async with self._bulk.call("ingest.store", [bucket]) as call:
            for at, (version, body) in enumerate(versions):
                if (error := await _send_version(call, version, body)) is not None:
                    failures[at] = Outcome(status=Status.BODY_FAILED, reason=str(error))
            outcomes = await receive_outcomes(call)
        return [
            outcome if outcome.is_ok else failures.get(at, outcome)
            for at, outcome in enumerate(outcomes)
        ]


async def _send_version(call: ClientCall, version: NewVersion, body: Body) -> Exception | None:
    """Send a version and its body. Return the error of the body, if it failed."""
    if isinstance(body, bytes) and len(body) <= WHOLE_BYTES_MAX:
        await call.send_message([_encoded(version), body])
        return None
    await call.send_message([_encoded(version), None])
    failure = None
    pending = bytearray()  # The gateway hashes and forwards each frame, so frames should be large.
    async with aclosing(_one_chunk(body) if isinstance(body, bytes) else body()) as chunks:
        while True:
            try:
                chunk = await anext(chunks, None)
            except _BODY_ERRORS as error:
                failure = error
                break
            if chunk is None:
                break
            if pending or len(chunk) < WHOLE_BYTES_MAX:
                pending += chunk
                if len(pending) < WHOLE_BYTES_MAX:
                    continue
                chunk = bytes(pending)
                pending = bytearray()
            for start in range(0, len(chunk), BLOCK_BYTES):
                await call.send_bytes(memoryview(chunk)[start : start + BLOCK_BYTES])
    if pending:
        await call.send_bytes(bytes(pending))
    await call.send_message([failure is None])
    return failure


async def _one_chunk(data: bytes) -> AsyncGenerator[bytes]:
    yield data


def _encoded(change: object) -> bytes:
    """Encode a change. If that is impossible, return bytes that the gateway reports as INVALID."""
    try:
        return encode(change)
    except ValueError, OverflowError:
        return b""


async def receive_outcomes(call: ClientCall) -> list[Outcome]:
    """End a request, and return the outcomes of its changes."""
    await call.finish()
    outcomes = await call.receive_message()
    await call.receive()  # After the end of the response, the session can carry another call.
    return [decode(Outcome, outcome) for outcome in outcomes]
