"""Simulated clients that send a mixed load of unique values and record it for the checkers."""

import asyncio
import hashlib
import random
from collections.abc import AsyncGenerator, Callable, Coroutine, Iterable, Sequence
from contextlib import aclosing, suppress
from copy import replace
from dataclasses import dataclass, field
from functools import lru_cache
from typing import TYPE_CHECKING, Any, Final

from sos.base.checksum import crc64nvme
from sos.base.errors import Corruption
from sos.catalog.schema.commands import ListedPart
from sos.catalog.schema.model import (
    AccessKeyId,
    Checksum,
    ChecksumAlgorithm,
    Stored,
    StoredHeaders,
    WriteCondition,
)
from sos.catalog.schema.results import Rejection, Result, TransactionRefused, UploadCreated
from sos.service.encryption.key_requests import SSE_S3, ServerKey
from sos.service.objects.requests import (
    CompleteRequest,
    CopyRequest,
    CreateUploadRequest,
    ObjectRef,
    PutRequest,
    UploadDigests,
)
from sos.service.services import Services
from tests.support.checkers.history import ANY, NONE, Kind, Op
from tests.support.node_sim.recording import Ended, Recorder, Refused

if TYPE_CHECKING:
    from tests.support.node_sim.cluster import Cluster
    from tests.support.node_sim.processes import SimGateway

BUCKET: Final = "bucket"
SIZES: Final = (0, 100, 100, 3_000, 3_000, 17_000, 17_000, 17_000, 40_000)  # inline, and blobs
_LARGE: Final = 1_200_000  # two blocks
# A key is then replaced, because the checker's cost grows with the pending operations on a key.
_OPS_PER_KEY: Final = 120
_UNKNOWN_PER_KEY: Final = 8
# After this time a client leaves its operation pending and continues under a new name.
_CLIENT_TIMEOUT_S: Final = 0.5
_READ_ATTEMPTS: Final = 3
HEADERS: Final = StoredHeaders(content_type="application/octet-stream")
ANSWERS: Final = {
    Rejection.PRECONDITION_FAILED_IF_MATCH: "412",
    Rejection.PRECONDITION_FAILED_IF_NONE_MATCH: "412",
    Rejection.NO_SUCH_KEY: "404",
}


@lru_cache(maxsize=256)  # each read regenerates the body to compare it
def body_of(number: int, size: int) -> bytes:
    """Return bytes that only this operation writes."""
    if size == 0:
        return b""
    return number.to_bytes(8, "big") + random.Random(number).randbytes(size - 8)


def etag_of(data: bytes) -> str:
    return hashlib.md5(data).hexdigest()


Content = tuple[tuple[int, int], ...]  # the ``body_of`` arguments of each part of an object


def bytes_of(content: Content) -> bytes:
    return b"".join([body_of(*piece) for piece in content])


class Body:
    """An ``UploadBody`` that pauses between its chunks, as a client does."""

    def __init__(self, data: bytes, pause_s: float, *, declares_length: bool) -> None:
        self.expected_bytes = len(data) if declares_length else None
        self._data = data
        self._pause_s = pause_s

    async def __aiter__(self) -> AsyncGenerator[bytes]:
        for start in range(0, len(self._data), 16_000):
            if self._pause_s:
                await asyncio.sleep(self._pause_s)
            yield self._data[start : start + 16_000]

    async def read_whole(self) -> bytes:
        return self._data

    def digests(self) -> UploadDigests:
        digest = crc64nvme(self._data).to_bytes(8, "big")
        return UploadDigests(
            md5=hashlib.md5(self._data).digest(),
            checksum=Checksum(algorithm=ChecksumAlgorithm.CRC64NVME, digest=digest),
        )


@dataclass(slots=True)
class Group:
    """A few keys that listings and copies span. A group is replaced after enough operations."""

    prefix: str
    keys: tuple[str, ...]
    ops: int = 0
    unknown: int = 0
    etags: dict[str, str] = field(default_factory=dict)


class Clients:
    """``count`` clients, each of which runs one operation at a time on some gateway."""

    def __init__(
        self, cluster: Cluster, *, count: int, pause_s: float, slowdown: float = 1.0
    ) -> None:
        self.slowdown = slowdown  # multiplies the pauses of the other kinds of clients
        self.recorder = Recorder(cluster.world)
        self.contents: dict[str, Content] = {}  # by ETag
        self._versions: list[tuple[ObjectRef, str]] = []  # with their ETags; versioned buckets only
        self.is_on = True
        self._cluster = cluster
        self._world = cluster.world
        self.pause_s = pause_s
        self._groups = [self._fresh(at) for at in range(max(2, count // 2))]
        self._names: frozenset[str] = frozenset(cluster.machines)
        self.add(count)

    def add(self, count: int) -> None:
        """Start more clients."""
        for _ in range(count):
            self._pause()

    def use(self, names: Iterable[str]) -> None:
        """Send later operations only to the gateways of these machines."""
        self._names = frozenset(names)

    def _fresh(self, at: int) -> Group:
        prefix = f"g{self.recorder.number():06d}/"
        return Group(prefix, tuple(f"{prefix}{i}" for i in range(3 if at % 2 == 0 else 1)))

    @property
    def acknowledged(self) -> int:
        """The writes that got a response other than a server error."""
        return self._world.counts["write_ok"]

    def gateway(self, draw: random.Random) -> SimGateway | None:
        """Pick a gateway that can take a request now."""
        found = [one for one in self._cluster.serving() if one.machine.name in self._names]
        return draw.choice(found) if found else None

    # --- one client -------------------------------------------------------------------------------
    def _pause(self) -> None:
        self._world.at(self._world.load.expovariate(1 / self.pause_s), self._next)

    def _next(self) -> None:
        if not self.is_on:
            return
        load = self._world.load
        gateway = self.gateway(load)
        if gateway is None:
            self._pause()
            return
        at = load.randrange(len(self._groups))
        group = self._groups[at]
        group.ops += 1
        if group.ops > _OPS_PER_KEY * len(group.keys) or group.unknown > _UNKNOWN_PER_KEY:
            group = self._groups[at] = self._fresh(at)
        self._start(gateway, group)

    def _start(self, gateway: SimGateway, group: Group) -> None:
        op, work = self._draw(group, gateway)
        goes_on = False

        def go_on() -> None:
            nonlocal goes_on
            if not goes_on:
                goes_on = True
                self._pause()

        def ended(outcome: str, done: Sequence[Op]) -> None:
            group.unknown += outcome == "unknown"
            for answered in done:
                value = answered.answer if op.kind in (Kind.GET, Kind.COPY) else op.value
                if value and answered.answer not in ("412", "404"):
                    group.etags[op.key] = value
            go_on()

        async def one() -> Sequence[Op]:
            return [await work()]

        self._world.at(_CLIENT_TIMEOUT_S, go_on)
        self.recorder.attempt(gateway, [op], one, ended)

    def read_through(self, gateways: Sequence[SimGateway]) -> set[str]:
        """Read every key ever used through each of ``gateways``. The set holds the pending
        reads.
        """
        left: set[str] = set()
        for gateway in gateways:
            for key in self.recorder.named_keys():
                left.add(f"{key} at {gateway.machine.name}.{gateway.number}")
                self._read_until_ok(gateway, key, left)
        return left

    def _read_until_ok(self, gateway: SimGateway, key: str, left: set[str]) -> None:
        def ended(outcome: str, _: Sequence[Op]) -> None:
            if outcome == "ok":
                left.discard(f"{key} at {gateway.machine.name}.{gateway.number}")
            elif gateway.loop.runs:
                self._world.at(0.5, lambda: self._read_until_ok(gateway, key, left))

        self.read(gateway, key, ended)

    def read(self, gateway: SimGateway, key: str, ended: Ended) -> None:
        """GET the whole of ``key``."""
        op, cases, target = self.read_op(key, gateway)

        async def work() -> Sequence[Op]:
            return [await self._get(cases, op, target, is_whole=True)]

        self.recorder.attempt(gateway, [op], work, ended)

    # --- operations -------------------------------------------------------------------------------
    def read_op(self, key: str, gateway: SimGateway) -> tuple[Op, Services, ObjectRef]:
        """Create the record of a GET. The records of other operations are derived from it."""
        op = Op(
            id=self.recorder.number(),
            kind=Kind.GET,
            called=self._world.now,
            returned=None,
            key=key,
            node=f"{gateway.machine.name}.{gateway.number}",
        )
        cases = gateway.cases
        assert cases is not None
        return op, cases, ObjectRef(access_key=AccessKeyId("AKROOT"), bucket=BUCKET, key=key)

    def _draw(
        self, group: Group, gateway: SimGateway
    ) -> tuple[Op, Callable[[], Coroutine[Any, Any, Op]]]:
        load = self._world.load
        draw = load.random()
        key = load.choice(group.keys)
        op, cases, target = self.read_op(key, gateway)
        if len(group.keys) > 1 and draw < 0.12:
            op = replace(op, kind=Kind.LIST, keys=group.keys)
            return op, lambda: self._list(cases, op, group)
        if len(group.keys) > 1 and draw < 0.20:
            source = load.choice([one for one in group.keys if one != key])
            op = replace(op, kind=Kind.COPY, source=source)
            return op, lambda: self._copy(cases, op, target)
        if draw < 0.50:
            is_whole = load.random() < 0.7
            return op, lambda: self._get(cases, op, target, is_whole=is_whole)
        if draw < 0.56:
            op = replace(op, kind=Kind.DELETE)
            return op, lambda: self._delete(cases, op, target)
        if draw < 0.60:
            stale = group.etags.get(key, etag_of(b"never written"))
            condition = stale if load.random() < 0.7 else ANY
            op = replace(op, kind=Kind.CONDITIONAL_DELETE, condition=condition)
            return op, lambda: self._delete(cases, op, target)
        op = replace(op, kind=Kind.PUT)
        if draw < 0.67 and len(group.keys) == 1:  # a copy would have another ETag
            content = tuple(self._piece() for _ in range(load.randint(1, 3)))
            md5s = b"".join([hashlib.md5(body_of(*piece)).digest() for piece in content])
            op = replace(op, value=f"{etag_of(md5s)}-{len(content)}")
            self.contents[op.value] = content
            return op, lambda: self._upload(cases, op, target, content)
        piece = (op.id, _LARGE if load.random() < 0.01 else load.choice(SIZES))
        op = replace(op, value=etag_of(body_of(*piece)))
        self.contents[op.value] = (piece,)
        body = self._body(piece)
        if draw < 0.82:
            known = group.etags.get(key)
            condition = known if known is not None and load.random() < 0.6 else NONE
            op = replace(op, kind=Kind.CONDITIONAL_PUT, condition=condition)
        return op, lambda: self._put(cases, op, target, body)

    def _piece(self) -> tuple[int, int]:
        """Return unique bytes for a part."""
        return self.recorder.number(), self._world.load.choice(SIZES)

    def _body(self, piece: tuple[int, int]) -> Body:
        load = self._world.load
        pause_s = load.choice([0.0, 0.0, 0.001, 0.05])
        return Body(body_of(*piece), pause_s, declares_length=load.random() < 0.8)

    def _encryption(self) -> ServerKey | None:
        """Choose for each write, so that copies also change the mode."""
        if not self._cluster.has_master_key or self._world.load.random() < 0.25:
            return None
        self._world.count("encrypted_write")
        return SSE_S3

    async def _put(self, cases: Services, op: Op, target: ObjectRef, body: Body) -> Op:
        condition = WriteCondition()
        if op.condition == NONE:
            condition = WriteCondition(if_none_match_any=True)
        elif op.condition:
            condition = WriteCondition(if_match=op.condition)
        refusal = await cases.objects.check_write(
            cases.sessions.internal(), target, condition, body.expected_bytes
        )
        if refusal is not None:
            return written(op, refusal)
        request = PutRequest(
            target=target, headers=HEADERS, condition=condition, encryption=self._encryption()
        )
        return self._written(
            op, target, await cases.objects.put(cases.sessions.internal(), request, body)
        )

    def _written(self, op: Op, target: ObjectRef, result: Result) -> Op:
        """Like the function ``written``, and also remember a new version for a later read."""
        if isinstance(result, Stored) and result.etag != op.value:
            self._cluster.watch.fail("P5", f"{op.key} is stored as {result.etag}, not {op.value}")
        if isinstance(result, Stored) and result.version is not None:
            self._versions.append((replace(target, version=result.version), result.etag))
        return written(op, result)

    async def _read_old_version(self, cases: Services) -> None:
        """P1, P7: an acknowledged version keeps its content, whatever was written since."""
        target, etag = self._world.load.choice(self._versions)
        found = await cases.reader.find(cases.sessions.internal(), target, with_body=True)
        self._world.count("version_read")
        if isinstance(found, Rejection) or found.record.etag != etag:
            self.recorder.wrong.append(
                f"P1: version {target.version} of {target.key} is gone: {found}"
            )
            return
        found = cases.reader.unlock(found, None)
        async with aclosing(
            cases.reader.read(cases.sessions.internal(), found, 0, found.record.size_bytes)
        ) as chunks:
            read = b"".join([bytes(chunk) async for chunk in chunks])
        if read != bytes_of(self.contents[etag]):
            self.recorder.wrong.append(
                f"P7: version {target.version} of {target.key} has other bytes"
            )

    async def _delete(self, cases: Services, op: Op, target: ObjectRef) -> Op:
        condition = WriteCondition(if_match=op.condition or None)
        return written(op, await cases.objects.delete(cases.sessions.internal(), target, condition))

    async def _copy(self, cases: Services, op: Op, target: ObjectRef) -> Op:
        result = await cases.copies.copy(
            cases.sessions.internal(),
            CopyRequest(
                target=target,
                source=replace(target, key=op.source),
                headers=None,
                encryption=self._encryption(),
            ),
        )
        if result is Rejection.NO_SUCH_SOURCE_KEY:
            return replace(op, answer=None)
        if not isinstance(result, Stored):
            raise Refused(str(result))
        return replace(op, answer=result.etag, position=(result.commit_index, 0))

    async def _upload(self, cases: Services, op: Op, target: ObjectRef, content: Content) -> Op:
        """Create an upload, send its parts in random order, and complete it.

        A part may be sent twice, and one may be left out of the object.
        """
        request = CreateUploadRequest(
            target, HEADERS, None, composite=False, encryption=self._encryption()
        )
        created = await cases.uploads.create(cases.sessions.internal(), request)
        if not isinstance(created, UploadCreated):
            raise Refused(str(created))
        upload = await cases.uploads.find(cases.sessions.internal(), target, created.upload)
        if isinstance(upload, Rejection):
            self.recorder.wrong.append(f"P8: upload of {op.id} is not found: {upload}")
            raise Refused(str(upload))
        load, parts = self._world.load, list(enumerate(content, start=1))
        sent = load.sample(parts, len(parts))
        if load.random() < 0.3:
            sent.insert(0, (1, self._piece()))
        if load.random() < 0.3:
            sent.append((len(parts) + 1, self._piece()))
        for number, piece in sent:
            body = self._body(piece)
            await cases.uploads.put_part(
                cases.sessions.internal(), target, upload, number, body, is_checksum_sent=False
            )
        complete = CompleteRequest(
            target=target,
            upload=created.upload,
            parts=tuple(
                ListedPart(number=number, etag=etag_of(body_of(*piece))) for number, piece in parts
            ),
            condition=WriteCondition(),
            checksum=None,
            composite=None,
            size_bytes=None,
        )
        return self._written(
            op, target, await cases.uploads.complete(cases.sessions.internal(), complete)
        )

    async def _list(self, cases: Services, op: Op, group: Group) -> Op:
        session = cases.sessions.internal()
        page = await cases.buckets.list_keys(
            session,
            AccessKeyId("AKROOT"),
            BUCKET,
            prefix=group.prefix,
            delimiter="",
            after="",
            limit=len(group.keys),
        )
        if isinstance(page, Rejection):
            raise Refused(str(page))
        listed = {one.key: one.etag for one in page.objects}
        return replace(op, listed=listed, position=(session.served_index, 0))

    def _range_of(self, size: int) -> tuple[int, int]:
        self._world.count("range_read")
        start = self._world.load.randrange(size)
        return start, self._world.load.randint(start + 1, size)

    async def _get(self, cases: Services, op: Op, target: ObjectRef, *, is_whole: bool) -> Op:
        """Read as the S3 handler does: missing replicas are an error only for a current version."""
        if self._versions and not is_whole:
            # No replica is reachable. The read of the key itself checks that case.
            with suppress(Corruption):
                await self._read_old_version(cases)
        lost_index = -1
        for _ in range(_READ_ATTEMPTS):
            session = cases.sessions.internal()
            found = await cases.reader.find(
                session, target, with_body=True, skips_other_keys=lost_index < 0
            )
            position = (session.served_index, 0)
            if found is Rejection.NO_SUCH_KEY:
                return replace(op, position=position)
            if isinstance(found, Rejection):
                raise Refused(str(found))
            record = found.record
            if record.is_marker:  # the S3 handler answers 404 here
                return replace(op, position=position)
            if found.holders and not any(op.node.startswith(one.node[:2]) for one in found.holders):
                self._world.count("read_elsewhere")
            found = cases.reader.unlock(found, None)
            start, stop = 0, record.size_bytes
            if not is_whole and stop:
                start, stop = self._range_of(stop)
            read = b""
            try:
                async with aclosing(
                    cases.reader.read(cases.sessions.internal(), found, start, stop)
                ) as chunks:
                    async for chunk in chunks:
                        read += chunk
            except Corruption as error:
                if record.commit_index == lost_index:
                    self.recorder.wrong.append(f"P1: {op.key} cannot be read at {op.node}: {error}")
                    raise Refused(str(error)) from error
                lost_index = record.commit_index
                continue
            if read != bytes_of(self.contents[record.etag])[start:stop]:
                span = f"[{start}, {stop}) of {record.size_bytes}"
                self.recorder.wrong.append(
                    f"P7: {op.key} has other bytes than its ETag {record.etag}: {span}"
                )
            return replace(op, answer=record.etag, position=position)
        raise Refused("replaced over and over")


def accepted(result: Any) -> Any:
    """Return the result of a request that succeeded. Raises: Refused."""
    if isinstance(result, Rejection | TransactionRefused):
        raise Refused(str(result))
    return result


async def get_body(cases: Services, bucket: str, key: str) -> bytes | None:
    """Read a whole object. Return None if the lookup is rejected."""
    target = ObjectRef(AccessKeyId("AKROOT"), bucket, key)
    session = cases.sessions.internal()
    found = await cases.reader.find(session, target, with_body=True)
    if isinstance(found, Rejection):
        return None
    found = cases.reader.unlock(found, None)
    async with aclosing(cases.reader.read(session, found, 0, found.record.size_bytes)) as chunks:
        return b"".join([bytes(chunk) async for chunk in chunks])


def written(op: Op, result: Result) -> Op:
    """Return ``op`` with the result of its write. Raises: Refused."""
    if isinstance(result, Rejection):
        answer = ANSWERS.get(result)
        if answer is None:
            raise Refused(str(result))
        return replace(op, answer=answer)
    position = (result.commit_index, 0) if isinstance(result, Stored) else None
    return replace(op, answer="ok", position=position)
