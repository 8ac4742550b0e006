"""Simulated clients for batch deletes, paged listings, and uploads that race with an abort."""

from collections.abc import Callable, Sequence
from copy import replace
from random import Random
from typing import TYPE_CHECKING, Final

from sos.catalog.schema.commands import DeleteEntry, ListedPart
from sos.catalog.schema.model import AccessKeyId, Stored, UploadId, WriteCondition
from sos.catalog.schema.results import DeletedMany, Rejection, UploadCreated
from sos.service.objects.requests import CompleteRequest, CreateUploadRequest, ObjectRef, PutRequest
from tests.support.checkers.history import Kind, Op
from tests.support.checkers.walks import Page, disorder
from tests.support.node_sim.recording import Refused
from tests.support.node_sim.workloads.clients import (
    ANSWERS,
    BUCKET,
    HEADERS,
    SIZES,
    Body,
    body_of,
    etag_of,
    written,
)

if TYPE_CHECKING:
    from sos.service.services import Services
    from tests.support.node_sim.processes import SimGateway
    from tests.support.node_sim.recording import Ended, Work
    from tests.support.node_sim.workloads.clients import Clients, Content
    from tests.support.raft_sim.world import World

_KEY: Final = AccessKeyId("AKROOT")
# These keys are in UTF-8 order, which differs from UTF-16 order. Some sort between the keys of
# other clients.
_BATCH_KEYS: Final = ("a", "a/b", "a0", "g000003.", "g9", "é", "\uffee", "\U0001f600")
# The keys are then replaced, because the checker's cost grows with pending operations.
_UNKNOWN_MAX: Final = 12
_UPLOADS_PER_KEY: Final = 4


class MultiKeyClients:
    """One client of each kind. They run alongside ``clients`` and stop with them."""

    def __init__(self, clients: Clients, world: World) -> None:
        self._clients = clients
        self._recorder = clients.recorder
        self._world = world
        self._draw = Random(f"{world.seed}/visitors")
        self._batch_keys: tuple[str, ...] = _BATCH_KEYS
        self._batch_unknown = 0
        self._uploads = 0
        self._upload_key = ""
        for turn in (self._write_or_delete, self._walk, self._race):
            self._later(turn)

    def _later(self, turn: Callable[[SimGateway], None], mean_s: float = 0.4) -> None:
        """Run ``turn`` after a delay, as soon as a gateway is available."""

        def look() -> None:
            if not self._clients.is_on:
                return
            gateway = self._clients.gateway(self._draw)
            if gateway is None:
                self._later(turn)
            else:
                turn(gateway)

        self._world.at(self._draw.expovariate(1 / mean_s) * self._clients.slowdown, look)

    def _new(self, gateway: SimGateway, kind: Kind, key: str) -> tuple[Op, Services, ObjectRef]:
        op, cases, target = self._clients.read_op(key, gateway)
        return replace(op, kind=kind), cases, target

    # --- keys that are written singly and deleted in a batch --------------------------------------
    def _write_or_delete(self, gateway: SimGateway) -> None:
        if self._batch_unknown > _UNKNOWN_MAX:
            self._batch_keys = tuple(f"{key}{self._recorder.number()}" for key in _BATCH_KEYS)
            self._batch_unknown = 0
        ops, work = (
            self._put(gateway) if self._draw.random() < 0.75 else self._delete_batch(gateway)
        )

        def ended(outcome: str, _: Sequence[Op]) -> None:
            self._batch_unknown += outcome == "unknown"
            self._later(self._write_or_delete, 0.2)

        self._recorder.attempt(gateway, ops, work, ended)

    def _put(self, gateway: SimGateway) -> tuple[Sequence[Op], Work]:
        op, cases, target = self._new(gateway, Kind.PUT, self._draw.choice(self._batch_keys))
        piece = (op.id, self._draw.choice(SIZES))
        op = replace(op, value=etag_of(body_of(*piece)))
        self._clients.contents[op.value] = (piece,)

        async def work() -> Sequence[Op]:
            body = Body(body_of(*piece), 0.0, declares_length=True)
            return [
                written(
                    op,
                    await cases.objects.put(
                        cases.sessions.internal(), PutRequest(target, HEADERS), body
                    ),
                )
            ]

        return [op], work

    def _delete_batch(self, gateway: SimGateway) -> tuple[Sequence[Op], Work]:
        """P5: DeleteObjects reports a true result for each key. Some ETag conditions never
        match.
        """
        ops, entries = [], []
        for key in self._draw.sample(self._batch_keys, self._draw.randint(1, 5)):
            op, cases, _ = self._new(gateway, Kind.DELETE, key)
            if self._draw.random() < 0.2:
                stale = etag_of(b"never written")
                op = replace(op, kind=Kind.CONDITIONAL_DELETE, condition=stale)
            ops.append(op)
            entries.append(DeleteEntry(key=key, etag=op.condition or None))

        async def work() -> Sequence[Op]:
            result = await cases.objects.delete_many(
                cases.sessions.internal(), _KEY, BUCKET, tuple(entries)
            )
            if not isinstance(result, DeletedMany):
                raise Refused(str(result))
            self._world.count("deleted_together")
            answers = []
            for op, outcome in zip(ops, result.outcomes, strict=True):
                answer = ANSWERS.get(outcome) if isinstance(outcome, Rejection) else "ok"
                if answer is not None:
                    answers.append(replace(op, answer=answer))
            return answers

        return ops, work

    # --- listings, with each page from any gateway ------------------------------------------------
    def _walk(self, gateway: SimGateway) -> None:
        self._world.count("walk")
        self._next_page(gateway, [], self._draw.choice([1, 2, 3, 7]))

    def _next_page(self, gateway: SimGateway, walk: list[Page], size: int) -> None:
        """Request the next page of ``walk``, and retry until it arrives."""
        called, found = self._world.now, list[Page]()
        after = "" if not walk else walk[-1].last or ""
        cases = gateway.cases
        assert cases is not None

        async def work() -> Sequence[Op]:
            session = cases.sessions.internal()
            page = await cases.buckets.list_keys(
                session,
                _KEY,
                BUCKET,
                prefix="",
                delimiter="",
                after=after,
                limit=size,
            )
            if isinstance(page, Rejection):
                raise Refused(str(page))
            found.append(
                Page(
                    id=self._recorder.number(),
                    called=called,
                    returned=called,
                    after=after,
                    last=page.last if page.truncated else None,
                    listed=tuple((one.key, one.etag) for one in page.objects),
                    node=gateway.machine.name,
                    position=(session.served_index, 0),
                )
            )
            return []

        def ended(outcome: str, _: Sequence[Op]) -> None:
            if outcome == "ok":
                page = replace(found[0], returned=self._world.now)
                walk.append(page)
                self._recorder.pages.append(page)
                if page.last is None:
                    self._recorder.wrong += [f"P6: {text}" for text in disorder(walk)]
                    self._world.count("walk_ended")
                    self._later(self._walk, 1.0)
                    return
            self._later(lambda other: self._next_page(other, walk, size), 0.03)

        self._recorder.attempt(gateway, [], work, ended)

    # --- uploads that one client completes while another aborts -----------------------------------
    def _race(self, gateway: SimGateway) -> None:
        """Upload all parts, then send a Complete and an Abort in random order or concurrently."""
        if self._uploads % _UPLOADS_PER_KEY == 0:
            self._upload_key = f"u{self._recorder.number():06d}"
        self._uploads += 1
        key = self._upload_key
        _, cases, target = self._new(gateway, Kind.PUT, key)
        content = tuple(
            (self._recorder.number(), self._draw.choice(SIZES))
            for _ in range(self._draw.randint(1, 2))
        )
        begun: list[UploadId] = []

        async def prepare() -> Sequence[Op]:
            created = await cases.uploads.create(
                cases.sessions.internal(),
                CreateUploadRequest(target, HEADERS, None, composite=False),
            )
            if not isinstance(created, UploadCreated):
                raise Refused(str(created))
            upload = await cases.uploads.find(cases.sessions.internal(), target, created.upload)
            if isinstance(upload, Rejection):
                self._recorder.wrong.append(f"P8: upload of {key} is not found: {upload}")
                raise Refused(str(upload))
            for number, piece in enumerate(content, start=1):
                body = Body(body_of(*piece), 0.0, declares_length=True)
                done = await cases.uploads.put_part(
                    cases.sessions.internal(), target, upload, number, body, is_checksum_sent=False
                )
                if isinstance(done, Rejection):
                    raise Refused(str(done))
            begun.append(created.upload)
            return []

        def ended(outcome: str, _: Sequence[Op]) -> None:
            if outcome != "ok":
                self._later(self._race)
                return
            left = [self._complete, self._abort]

            def over(outcome: str, _: Sequence[Op]) -> None:
                left.pop()
                if not left:
                    self._later(lambda other: self._look_up(other, target, begun[0]), 0.01)

            for act in tuple(left):
                self._later(
                    lambda other, act=act: act(other, target, begun[0], content, over),
                    self._draw.choice([0.001, 0.05]),
                )

        self._recorder.attempt(gateway, [], prepare, ended)

    def _complete(
        self,
        gateway: SimGateway,
        target: ObjectRef,
        upload: UploadId,
        content: Content,
        ended: Ended,
    ) -> None:
        op, cases, _ = self._new(gateway, Kind.COMPLETE, target.key)
        md5s = [etag_of(body_of(*piece)) for piece in content]
        value = f"{etag_of(bytes.fromhex(''.join(md5s)))}-{len(md5s)}"
        self._clients.contents[value] = content
        op = replace(op, upload=upload.hex(), value=value)
        parts = [ListedPart(number=number, etag=md5) for number, md5 in enumerate(md5s, start=1)]

        async def work() -> Sequence[Op]:
            result = await cases.uploads.complete(
                cases.sessions.internal(),
                CompleteRequest(
                    target=target,
                    upload=upload,
                    parts=tuple(parts),
                    condition=WriteCondition(),
                    checksum=None,
                    composite=None,
                    size_bytes=None,
                ),
            )
            if result is Rejection.NO_SUCH_UPLOAD:
                self._world.count("complete_too_late")
                return [replace(op, answer="404")]
            assert isinstance(result, Stored), result
            return [replace(op, answer="ok", position=(result.commit_index, 0))]

        self._recorder.attempt(gateway, [op], work, ended)

    def _abort(
        self, gateway: SimGateway, target: ObjectRef, upload: UploadId, _: Content, ended: Ended
    ) -> None:
        op, cases, _target = self._new(gateway, Kind.ABORT, "")
        op = replace(op, upload=upload.hex())

        async def work() -> Sequence[Op]:
            result = await cases.uploads.abort(cases.sessions.internal(), target, upload)
            if isinstance(result, Rejection) and result is not Rejection.NO_SUCH_UPLOAD:
                raise Refused(str(result))
            self._world.count("aborted")
            return [replace(op, answer="404" if isinstance(result, Rejection) else "ok")]

        self._recorder.attempt(gateway, [op], work, ended)

    def _look_up(self, gateway: SimGateway, target: ObjectRef, upload: UploadId) -> None:
        """Check with ListParts that a completed or aborted upload no longer exists."""
        op, cases, _ = self._new(gateway, Kind.PARTS, "")
        op = replace(op, upload=upload.hex())

        async def work() -> Sequence[Op]:
            found = await cases.uploads.list_parts(
                cases.sessions.internal(), target, upload, after=0, limit=10
            )
            if isinstance(found, Rejection) and found is not Rejection.NO_SUCH_UPLOAD:
                raise Refused(str(found))
            return [replace(op, listed=None if isinstance(found, Rejection) else {})]

        self._recorder.attempt(gateway, [op], work, lambda *_: self._later(self._race, 1.0))
