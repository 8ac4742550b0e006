"""Reads of this node's catalog that are current: a barrier first, then a view that is checked against it."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager, contextmanager, suppress
from contextvars import ContextVar
from functools import partial
from traceback import clear_frames
from typing import TYPE_CHECKING, Final, Protocol, TypeVar
from weakref import WeakValueDictionary

from sos.base.errors import (
    BadRow,
    ClockOff,
    Corruption,
    NodeUnavailable,
    NotAllowed,
    NotYet,
    QueueFull,
    Unavailable,
)
from sos.base.failpoints import hit
from sos.base.features import SEVENTH, StorageClassNotYet
from sos.base.limits import COMMIT_S_MAX, READ_BARRIER_S_MAX
from sos.catalog.integrity.row_repair import bad_small_body
from sos.catalog.rules.versions import has_lock, lifecycle
from sos.catalog.schema.commands import (
    ConditionalWrite,
    CopyObject,
    CreateUpload,
    Idempotent,
    PutBucketSetting,
    PutObject,
)
from sos.catalog.schema.model import STANDARD_CLASS, Stored
from sos.catalog.store.environment import LmdbError
from sos.catalog.store.reader import ViewBehind
from sos.catalog.store.views import View
from sos.service.conflicts import conflict_attempts
from sos.service.lookups import Lookups

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable, Container, Iterator
    from types import TracebackType

    from sos.catalog.schema.commands import Command
    from sos.catalog.schema.model import BlobId
    from sos.catalog.schema.results import Rejection, Result
    from sos.link import Barrier, NodeState
    from sos.service.invocations import Attempt
    from sos.workers.throttle import Courtesy

T = TypeVar("T")
# The core applied it already: a reopened environment shows it at once.
_BEHIND_RETRY_S: Final = 0.002


_LAST_ANSWER_S: Final = 0.5  # a small body leaves in less
_LAST_ANSWER_LOOKS_MAX: Final = 10  # a busy node is never quiet; another member has 4 s to answer
_GUARDED_MAX: Final = 4096
_BODIES: Final = 100  # read without an await


# The log index that the running request was answered at; tests of consistency ask for it (faults.md).
SERVED_INDEX: ContextVar[int] = ContextVar("sos_served_index", default=0)


class Admission(Protocol):
    """What one request may do (``sos.s3.access.authorize``): judged in each view that answers it."""

    @property
    def bucket(self) -> str: ...

    @property
    def is_judged(self) -> bool: ...

    @property
    def needs_judge(self) -> bool:
        """Whether it must be judged before anything is proposed; else the catalog refuses what it has to."""
        ...

    @property
    def depends_on_object(self) -> bool:
        """Whether it was judged by what no access epoch tells: then only a view behind a barrier may let it go on."""
        ...

    @property
    def takes_steps(self) -> bool:
        """Whether the caller itself repeats a command that has to be judged again."""
        ...

    def judge(self, view: View, lookups: Lookups) -> None:
        """Raises: NotAllowed."""
        ...

    def stamped(self, command: Command) -> Command:
        """``command`` with the access epoch that it was admitted at."""
        ...

    def is_outdated(self, result: Result) -> bool: ...


# Of the request that this task answers; None: the node itself asks. Here and not in every call, so that no use case
# can forget it: a view is opened, and a command proposed, in one place.
ADMISSION: ContextVar[Admission | None] = ContextVar("sos_admission", default=None)


class CatalogLink(Protocol):
    """What the use cases need of ``sos.link.CoreLink``."""

    @property
    def state(self) -> NodeState: ...

    @property
    def applied_index(self) -> int: ...

    async def propose(self, command: Command, *, deadline_s: float = COMMIT_S_MAX) -> Result: ...

    async def barrier(self) -> Barrier: ...

    def report_damage(self, text: str) -> None: ...

    def restore_row(self, row_key: bytes, original: bytes) -> None: ...


class Views(Protocol):
    """What the use cases need of ``sos.catalog.store.reader.CatalogReader``."""

    def view(self, index: int = 0, generation: int = 0) -> View: ...


class _SharedView:
    """One view for all reads that one barrier round released: opening one costs as much as the look-up itself."""

    __slots__ = ("_view", "barrier")

    def __init__(self, barrier: Barrier, view: View) -> None:
        self.barrier = barrier
        self._view: View | None = view

    def __enter__(self) -> View:
        assert self._view is not None, "the view has ended"
        return self._view

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        """Stay open for the next read, unless this one failed. Raises: as ``View.__exit__``."""
        if error is not None and self._view is not None:
            view, self._view = self._view, None
            view.__exit__(kind, error, traceback)

    @property
    def has_ended(self) -> bool:
        return self._view is None

    def end(self) -> None:
        """End the view; it must not live longer than a turn of the loop, for it pins old pages.

        LMDB's reader slot is free only when nothing refers to the view any more.
        """
        if self._view is not None:
            self._view.close()
            self._view = None


class CatalogAccess:
    """The link and the reader of one gateway, joined by the rules of design 6."""

    def __init__(
        self,
        link: CatalogLink,
        reader: Views,
        *,
        courtesy: Courtesy | None = None,
        find_original: Callable[[BadRow], Awaitable[bytes]] | None = None,
    ) -> None:
        """``courtesy``: is told how long clients wait for the cluster. ``find_original``: as that of ``Elsewhere``."""
        self._find_original = find_original
        self.link = link
        self._courtesy = courtesy
        self.lookups = Lookups()
        self._reader = reader
        self._generation = 0  # the newest that the core told of
        self._shared: _SharedView | None = None
        self._guarded: set[str] = set()  # buckets that say who may do what, as far as was seen
        self._setting_locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        # How often a client began and ended to wait for the cluster or for another member.
        self._waits_begun = self._waits_ended = 0

    async def propose(self, command: Command, attempt: Attempt | None = None) -> Result:
        """The stored result of ``command``, or that of an earlier ``attempt`` of the same call.

        Raises: Unavailable, OutcomeUnknown, NotAllowed.
        """
        admission = ADMISSION.get()
        try:
            if admission is None:
                result = await self._send(command, attempt)
            else:
                result = await self._propose_admitted(admission, command, attempt)
        except NotYet as error:
            if (name := _storage_class(command)) != STANDARD_CLASS:
                raise StorageClassNotYet(str(error), name) from error
            raise
        except NotAllowed as denial:
            result = await self.saved_result(attempt, denial)
        hit("ack.before_send")
        # Only these results say where they stand; another write is placed by the log itself.
        SERVED_INDEX.set(result.commit_index if isinstance(result, Stored) else 0)
        return result

    async def saved_result(self, attempt: Attempt | None, denial: NotAllowed) -> Result:
        """The result of an earlier attempt of a call that is denied now. Raises: ``denial``.

        A write can cause the denial of its own retry: once it has deleted a key, a caller who may
        not list the bucket is denied instead of learning that the key is missing.
        """

        def query(view: View) -> Result | None:
            assert attempt is not None
            saved = view.invocation(attempt.fingerprint)
            if saved is None or attempt.now_ms >= saved.expires_ms:
                return None
            return saved.result if self.lookups.may_ask(view, attempt.access_key) else None

        result = None if attempt is None else await self.read_unauthorized(query)
        if result is None:
            raise denial
        return result

    async def read_unauthorized(self, query: Callable[[View], T]) -> T:
        """As ``read``, but without authorizing the request in the view."""
        token = ADMISSION.set(None)
        try:
            return await self.read(query)
        finally:
            ADMISSION.reset(token)

    def _send(self, command: Command, attempt: Attempt | None) -> Awaitable[Result]:
        if attempt is None:
            return self.link.propose(command)
        assert isinstance(command, ConditionalWrite)
        return self._send_once(command, attempt)

    async def _send_once(self, write: ConditionalWrite, attempt: Attempt) -> Result:
        """Propose with deduplication, or without it while a member runs an older release.

        NotYet alone would not do as the test: after a change of leader it arrives as an unknown
        outcome, and the client would get 500 during a rolling upgrade.
        """
        if self.link.state.reported_level >= SEVENTH or self.peek(View.level) >= SEVENTH:
            once = Idempotent(fingerprint=attempt.fingerprint, now_ms=attempt.now_ms, write=write)
            with suppress(NotYet):
                return await self.link.propose(once)
        return await self.link.propose(write)

    async def _propose_admitted(
        self, admission: Admission, command: Command, attempt: Attempt | None
    ) -> Result:
        """Propose an authorized command; authorize it again if access settings changed meanwhile."""
        if self.link.state.is_clock_off:
            await self._check_goes_without_time(admission)
        if not admission.is_judged and (admission.needs_judge or admission.bucket in self._guarded):
            await self.check(_nothing)
        result = await self._watched("write", self._send(admission.stamped(command), attempt))
        if not admission.is_outdated(result):
            return result
        if len(self._guarded) >= _GUARDED_MAX:
            self._guarded.clear()
        self._guarded.add(admission.bucket)
        for _ in conflict_attempts():
            async with self._setting_lock(command):
                await self.read(_nothing)
                if admission.takes_steps:
                    break
                result = await self._send(admission.stamped(command), attempt)
            if not admission.is_outdated(result):
                break
        return result

    @asynccontextmanager
    async def _setting_lock(self, command: Command) -> AsyncIterator[None]:
        """Let conflicting changes of one bucket's settings retry one at a time. Raises: QueueFull.

        Each change invalidates all others in flight, so N of them would need N * N / 2 proposals.
        """
        if not isinstance(command, PutBucketSetting):
            yield
            return
        lock = self._setting_locks.setdefault(command.bucket, asyncio.Lock())
        try:
            async with asyncio.timeout(COMMIT_S_MAX):
                await lock.acquire()
        except TimeoutError as error:
            raise QueueFull("too many changes of this bucket's settings are waiting") from error
        try:
            yield
        finally:
            lock.release()

    async def _check_goes_without_time(self, admission: Admission) -> None:
        """Raises: ClockOff, if a wrong date could cost a version in this bucket (decision 107); Unavailable, NotAllowed."""

        def goes_by_time(view: View) -> bool:
            bucket = view.bucket(admission.bucket)
            return bucket is not None and (has_lock(bucket) or bool(lifecycle(view, bucket)))

        # Judged anew, what a handler decided in one state of the bucket would pass as decided in the next.
        token = ADMISSION.set(None if admission.takes_steps else admission)
        try:
            if await self.read(goes_by_time):
                raise ClockOff("the clock of this node differs from that of others")
        finally:
            ADMISSION.reset(token)

    async def check(self, query: Callable[[View], Rejection | None]) -> Rejection | None:
        """Why a write would be refused now; None: go on, apply decides.

        The view as it is now may let it go on, never refuse it (design 5.1). Raises: Unavailable, NotAllowed.
        """
        admission = ADMISSION.get()

        def may_go_on(view: View) -> bool:
            if admission is not None:
                try:
                    admission.judge(view, self.lookups)
                except NotAllowed:
                    return False
                if admission.depends_on_object:
                    return False
            return query(view) is None

        return None if self.peek(may_go_on) else await self.read(query)

    async def read(
        self, query: Callable[[View], T], *, elsewhere: Callable[[], Awaitable[T]] | None = None
    ) -> T:
        """``query`` of a view that shows every write acknowledged before this call, and that admits this request.

        A rotten small body is put back first. ``elsewhere``: asks another member for the same, if there is other damage here.
        Raises: Unavailable when no barrier was possible, or when the catalog is damaged here (then the
        core is told, which stops as for an I/O error: design 11). NotAllowed.
        """
        admission = ADMISSION.get()
        passing = self.link.barrier()
        barrier = await (passing if admission is None else self._watched("read", passing))
        return await self._answer(partial(self._read_after, barrier, admission, query), elsewhere)

    async def _answer(
        self,
        attempt: Callable[[], T],
        elsewhere: Callable[[], Awaitable[T]] | None,
        on_restored: Callable[[], None] = lambda: None,
    ) -> T:
        """Of ``attempt``, made again while its view is behind and after each rotten small body that was put back."""
        waited_s = 0.0
        restored: tuple[bytes, ...] = ()
        while True:
            try:
                answer = attempt()
            except ViewBehind as error:
                if waited_s >= READ_BARRIER_S_MAX:
                    raise NodeUnavailable("its catalog is behind that of the cluster") from error
            except Corruption as error:
                if (row_key := await self._restore(error, restored)) is None:
                    return await self._ask(elsewhere, error)
                restored += (row_key,)
            else:
                for _ in restored:
                    on_restored()
                return answer
            waited_s += _BEHIND_RETRY_S
            await asyncio.sleep(_BEHIND_RETRY_S)

    def _read_after(
        self, barrier: Barrier, admission: Admission | None, query: Callable[[View], T]
    ) -> T:
        """Apart from ``read``, so that no name of the view outlives it."""
        with self._view_after(barrier) as view:
            hit("read.in_view")
            SERVED_INDEX.set(view.applied_index)
            if admission is not None:
                admission.judge(view, self.lookups)
            return query(view)

    async def _watched(self, kind: str, answer: Awaitable[T]) -> T:
        """``answer`` of the cluster, for which a client waits."""
        self._waits_begun += 1
        try:
            return await (answer if self._courtesy is None else self._courtesy.watch(kind, answer))
        finally:
            self._waits_ended += 1

    def _view_after(self, barrier: Barrier) -> _SharedView:
        """The view that all reads use which this barrier released. Raises: ViewBehind, Corruption, Unavailable."""
        shared = self._shared
        if shared is None or shared.barrier is not barrier or shared.has_ended:
            if shared is not None:
                shared.end()  # one at a time, whatever number of rounds a turn sees: readers have few slots
            view = self._reader.view(barrier.index, barrier.generation)
            shared = self._shared = _SharedView(barrier, view)
            # The reads that the barrier released run in this turn of the loop, before what is scheduled now.
            asyncio.get_running_loop().call_soon(shared.end)
        return shared

    async def restore_bodies(self) -> BadRow | None:
        """Put back each rotten small body that can be; the others end no node here.

        Returns: the last one that was met, whatever became of it. Raises: Unavailable.
        """
        bad: BadRow | None = None
        after: bytes | None = b""
        while after is not None:
            after, rotten = self.peek(partial(View.rotten_bodies, after=after, limit=_BODIES))
            for bad in rotten:
                await self._restore(bad, ())
            await asyncio.sleep(0)  # requests go first
        return bad

    async def _restore(self, error: Corruption, tried: Container[bytes]) -> bytes | None:
        """The key of a rotten small body that the core was given back; None: ``error`` stands. Raises: Unavailable."""
        # They refer to the view, which so would keep its reader slot while another member is asked.
        clear_frames(error.__traceback__)
        bad = bad_small_body(error)
        if bad is None or bad.row_key in tried or self._find_original is None:
            return None
        with self._waiting():
            try:
                original = await self._find_original(bad)
            except Unavailable:
                return None
            self.link.restore_row(bad.row_key, original)
            await self.link.barrier()
        return bad.row_key

    async def _ask(self, elsewhere: Callable[[], Awaitable[T]] | None, error: Corruption) -> T:
        """This request is answered, if ``elsewhere`` can; then the node stops. Raises: Unavailable."""
        if elsewhere is None:
            raise self.damaged(error) from error
        try:
            with self._waiting():
                return await elsewhere()
        finally:
            looks_max = _LAST_ANSWER_LOOKS_MAX if isinstance(error, BadRow) else 1
            self._report_when_quiet(str(error), looks_max)

    @contextmanager
    def _waiting(self) -> Iterator[None]:
        """A client waits for another member. ``_watched`` does the same without a call, as it does for every request."""
        self._waits_begun += 1
        try:
            yield
        finally:
            self._waits_ended += 1

    def _report_when_quiet(self, text: str, looks_max: int) -> None:
        """The report ends the node and cuts every request off: first a moment in which nobody waited, for answers to leave."""
        ended = self._waits_ended

        def look() -> None:
            if self._waits_begun == ended or looks_max == 1:
                self.link.report_damage(text)
            else:
                self._report_when_quiet(text, looks_max - 1)

        asyncio.get_running_loop().call_later(_LAST_ANSWER_S, look)

    def peek(self, query: Callable[[View], T]) -> T:
        """``query`` of the view as it is now. It may let a request go on, never refuse one (design 5.1).

        Raises: Unavailable when the catalog is damaged here.
        """
        try:
            return self._look(query)
        except Corruption as error:
            raise self.damaged(error) from error

    async def look(
        self,
        query: Callable[[View], T],
        *,
        elsewhere: Callable[[], Awaitable[T]] | None = None,
        on_restored: Callable[[], None] = lambda: None,
    ) -> T:
        """As ``peek``, but damage is met as by ``read``. ``on_restored``: called for each small body that was put back."""
        return await self._answer(partial(self._look, query), elsewhere, on_restored)

    def _look(self, query: Callable[[View], T]) -> T:
        try:
            # A generation that the core installed is adopted: the replaced one stays as it was for ever.
            with self._reader.view(generation=self.link.state.generation) as view:
                return query(view)
        except ViewBehind as error:
            raise NodeUnavailable("the catalog is being replaced") from error

    def follow_generation(self, state: NodeState) -> None:
        """Call it with each new state: a gateway that nobody asks would keep the disk space of a replaced catalog."""
        if state.generation > self._generation:
            self._generation = state.generation
            with suppress(Unavailable, OSError, LmdbError):  # the next read tries again
                self.peek(_nothing)

    def is_named(self, blob: BlobId) -> bool:
        """Whether the view as it is now names ``blob``; then no copy here may be dropped (protocols.md 4.5).

        Raises: Unavailable.
        """
        return self.peek(lambda view: view.blob_file(blob) is not None)

    def damaged(self, error: Corruption) -> Unavailable:
        """Tell the core; what to raise instead."""
        self.link.report_damage(str(error))
        return NodeUnavailable("the catalog of this node is damaged")


def _storage_class(command: Command) -> str:
    if isinstance(command, PutObject | CreateUpload):
        return command.headers.storage_class
    return command.storage_class if isinstance(command, CopyObject) else STANDARD_CLASS


def _nothing(_: View) -> None:
    """For the judgement alone, which comes before every query."""
