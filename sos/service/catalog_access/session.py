"""The request-scoped catalog session, through which the services read and propose.

A read is authorized in the view that answers it, so no response mixes two states of the access
settings. A write carries the bucket's access epoch at which it was authorized, as a fencing token.
Apply rejects a stale epoch, and the session then authorizes the request again and retries.

The services hold no catalog client, so they cannot read or propose without a session.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager
from functools import partial
from typing import TYPE_CHECKING, Final, Protocol
from weakref import WeakValueDictionary

from msgspec.structs import replace

from sos.base.errors import (
    ClockFarAhead,
    ExcessiveClockSkew,
    NotAllowed,
    QueueFull,
)
from sos.base.failpoints import hit
from sos.base.limits import COMMIT_S_MAX
from sos.base.timing.slowdown import Slowdown
from sos.catalog.rules.objects.versions import has_lock, lifecycle
from sos.catalog.schema.commands import (
    Command,
    CompleteUpload,
    CopyObject,
    CreateUpload,
    Idempotent,
    ImportVersion,
    PutBucketSetting,
    PutObject,
    RetriedWrite,
)
from sos.catalog.schema.model import BucketRecord, ObjectRecord, Stored
from sos.catalog.schema.results import Rejection, Result, Transacted
from sos.catalog.schema.transaction import Transact
from sos.catalog.store.reading.views import View
from sos.link.key_filter import BucketAndKey
from sos.service.catalog_access import retention_times
from sos.service.catalog_access.unless_etag import CONDITION_REJECTIONS, UnlessETag

if TYPE_CHECKING:
    from sos.service.catalog_access.client import CatalogClient
    from sos.service.catalog_access.invocations import Attempt
    from sos.service.catalog_access.lookups import Lookups
    from sos.service.encryption.keys import DataKeys

_FENCED_BUCKETS_MAX: Final = 4096
_ObjectWrite = PutObject | CopyObject | CompleteUpload


class Authorization(Protocol):
    """Decides what one request may do. ``sos.s3.access.authorize`` implements it."""

    @property
    def bucket(self) -> str: ...

    @property
    def is_authorized(self) -> bool:
        """Whether ``authorize`` has succeeded since the request's requirements last changed."""
        ...

    @property
    def needs_precheck(self) -> bool:
        """Whether the request needs a check that apply does not make, before it is proposed."""
        ...

    @property
    def depends_on_object(self) -> bool:
        """Whether the decision used state that the access epoch does not cover.

        Only a view taken after a read barrier may then let the request proceed.
        """
        ...

    @property
    def handler_retries(self) -> bool:
        """Whether the handler, and not the session, retries a command with a stale token."""
        ...

    def authorize(self, view: View, lookups: Lookups) -> None:
        """Check the request against ``view``. Raises: NotAllowed."""
        ...

    def has_valid_caller(self, view: View) -> bool:
        """Whether the caller's credentials are still valid in ``view``, whatever they allow."""
        ...

    def fence(self, command: Command) -> Command:
        """Return ``command`` with the fencing token of the last ``authorize``."""
        ...

    def is_stale(self, result: Result) -> bool:
        """Whether apply rejected the command only because its fencing token was stale."""
        ...


class SessionFactory:
    """Opens the sessions of one gateway, and holds the state that they share."""

    def __init__(self, catalog: CatalogClient, keys: DataKeys | None = None) -> None:
        self.catalog = catalog
        self.keys = keys
        # Buckets that have rejected a stale token. Writes to them are authorized before proposing.
        self.fenced_buckets: set[str] = set()
        self._setting_locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    def for_request(self, authorization: Authorization) -> CatalogSession:
        """Open a session that checks ``authorization`` in every read and proposal."""
        return CatalogSession(self, authorization)

    def internal(self) -> CatalogSession:
        """Open a session that applies no bucket policy or ACL, for the node's own work."""
        return CatalogSession(self, None)

    def note_fenced(self, bucket: str) -> None:
        if len(self.fenced_buckets) >= _FENCED_BUCKETS_MAX:
            self.fenced_buckets.clear()
        self.fenced_buckets.add(bucket)

    @asynccontextmanager
    async def retry_lock(self, command: Command) -> AsyncIterator[None]:
        """Let conflicting changes of one bucket's settings retry one at a time. Raises: QueueFull.

        Each change invalidates all others in flight, so N of them would need N * N / 2 proposals.
        """
        if not isinstance(command, PutBucketSetting):
            yield
            return
        lock = self._setting_locks.setdefault(command.bucket, asyncio.Lock())
        try:
            async with self.catalog.link.slowdown.disk_timeout(COMMIT_S_MAX):
                await lock.acquire()
        except TimeoutError as error:
            raise QueueFull("too many changes of this bucket's settings are waiting") from error
        try:
            yield
        finally:
            lock.release()


class CatalogSession:
    """The catalog as one request may use it. Get one from a ``SessionFactory``.

    ``served_index`` is the log index at which the last read or write was answered, or 0 if that is
    unknown. The consistency tests use it to order operations.
    """

    __slots__ = (
        "_authorization",
        "_catalog",
        "_factory",
        "_skipped_to_index",
        "lookups",
        "served_index",
    )

    def __init__(self, factory: SessionFactory, authorization: Authorization | None) -> None:
        self._factory = factory
        self._catalog = factory.catalog
        self._authorization = authorization
        self.lookups = factory.catalog.lookups
        self.served_index = 0
        self._skipped_to_index = 0  # The read index of the last read that skipped entries.

    @property
    def slowdown(self) -> Slowdown:
        return self._catalog.link.slowdown

    # --- reads ----------------------------------------------------------------------------------
    def read[T](self, query: Callable[[View], T], key: BucketAndKey | None = None) -> Awaitable[T]:
        """Pass a read barrier, then authorize the request and run ``query`` in the same view.

        With a ``key``, the read does not wait for writes to other keys, so neither ``query`` nor
        the authorization may look at them. Raises: Unavailable, NotAllowed.
        """
        authorized_query = self._authorized(self._authorization, query)
        return self._catalog.read(authorized_query, key, self._note_skipped)

    def read_in_slices[T](self, query: Callable[[View], Iterator[T | None]]) -> Awaitable[T]:
        """Like ``read``, for a long query. See ``CatalogClient.read_in_slices``."""
        return self._catalog.read_in_slices(self._authorized(self._authorization, query))

    def read_again[T](self, query: Callable[[View], T]) -> Awaitable[T]:
        """Like ``read``, but without a barrier, for a request that has waited since a ``read``."""
        return self._catalog.peek_or_repair(self._authorized(self._authorization, query))

    def read_unauthorized[T](self, query: Callable[[View], T]) -> Awaitable[T]:
        """Like ``read``, but do not authorize the request in the view."""
        return self._catalog.read(self._authorized(None, query))

    def read_settings[T](self, bucket: str, query: Callable[[View], T]) -> Awaitable[T]:
        """Like ``read_unauthorized``, for a ``query`` that reads only the settings of ``bucket``.

        It waits for no write to an object, because no object has the empty key.
        """
        return self._catalog.read(self._authorized(None, query), (bucket, ""), self._note_skipped)

    async def check(self, query: Callable[[View], Rejection | None]) -> Rejection | None:
        """Authorize a write early, and return the rejection that ``query`` predicts, if any.

        The local view may be stale. It can let the write proceed, because apply decides again, but
        a rejection is confirmed after a read barrier. Raises: Unavailable, NotAllowed.
        """
        authorization = self._authorization

        def passes_without_barrier(view: View) -> bool:
            if authorization is not None:
                try:
                    authorization.authorize(view, self.lookups)
                except NotAllowed:
                    return False
                if authorization.depends_on_object:
                    return False
            return query(view) is None

        return None if self._catalog.peek(passes_without_barrier) else await self.read(query)

    def peek[T](self, query: Callable[[View], T]) -> T:
        """Run ``query`` in the local view, without a barrier and without authorization.

        Use it for a hint, or for immutable data that an authorized read has already led to.
        """
        return self._catalog.peek(query)

    def peek_or_repair[T](self, query: Callable[[View], T]) -> Awaitable[T]:
        """Like ``peek``, but handle corruption as ``read`` does."""
        return self._catalog.peek_or_repair(query)

    def _note_skipped(self, read_index: int) -> None:
        self._skipped_to_index = read_index

    def _authorized[T](
        self, authorization: Authorization | None, query: Callable[[View], T]
    ) -> Callable[[View], T]:
        def authorized_query(view: View) -> T:
            self.served_index = max(view.applied_index, self._skipped_to_index)
            if authorization is not None:
                authorization.authorize(view, self.lookups)
            return query(view)

        return authorized_query

    # --- writes ---------------------------------------------------------------------------------
    async def propose(self, command: Command, attempt: Attempt | None = None) -> Result:
        """Commit ``command`` under the request's fencing token, and return the result of apply.

        With an ``attempt``, the result may be the saved one of an earlier attempt of the same call.
        Raises: Unavailable, OutcomeUnknown, NotAllowed.
        """
        if isinstance(command, _ObjectWrite) and isinstance(command.condition, UnlessETag):
            return await self._propose_unless(command, command.condition, attempt)
        authorization = self._authorization
        try:
            if authorization is None:
                result = await self._send(command, attempt)
            else:
                result = await self._propose_fenced(authorization, command, attempt)
        except NotAllowed as denial:
            result = await self.saved_result(attempt, denial)
        if result is Rejection.MASTER_KEY_NOT_IN_USE and (again := await self._rewrapped(command)):
            return await self.propose(again, attempt)
        hit("ack.before_send")
        # Only these results carry their log index.
        write = result if isinstance(result, (Stored, Transacted)) else None
        if write is None and authorization is not None and retention_times.has_lock_refusal(result):
            explain = partial(retention_times.explained, authorization.fence(command), result)
            result = await self.read_unauthorized(explain)
        self.served_index = write.commit_index if write else 0
        return result

    async def _propose_unless(
        self, command: _ObjectWrite, condition: UnlessETag, attempt: Attempt | None
    ) -> Result:
        """Propose a compare-and-swap on the key's ETag. Each proposal authorizes the request."""

        def find(view: View) -> ObjectRecord | None:
            bucket = self.lookups.bucket(view, command.bucket)
            return None if bucket is None else view.visible_object(bucket, command.key)

        current = await self.read_unauthorized(find)
        for _ in conflict_attempts(self.slowdown):
            pinned = replace(command, condition=condition.pinned(current))
            result = await self.propose(pinned, attempt)
            if result not in CONDITION_REJECTIONS:
                return result
            if condition.holds(current):  # Another write came first.
                current = await self.read_unauthorized(find)
            if not condition.holds(current):
                return Rejection.PRECONDITION_FAILED_IF_NONE_MATCH
            if attempt is not None:
                break  # Apply has saved the rejection, and would repeat it.
        return Rejection.KEY_CHANGED_DURING_UPLOAD

    async def _rewrapped(self, command: Command) -> Command | None:
        """Return ``command`` under the current master key. A rotation can end during an upload.

        Return None if the key is already current, or if the command cannot be rewrapped.
        """
        if isinstance(command, Transact):
            return None  # Its bodies are in memory, so its handler encrypts them again.
        assert isinstance(command, PutObject | CopyObject | CreateUpload | ImportVersion)
        assert command.encryption is not None
        keys = self._factory.keys
        encryption = None if keys is None else await keys.rewrap(command.encryption)
        return None if encryption is None else replace(command, encryption=encryption)

    async def saved_result(self, attempt: Attempt | None, denial: Exception) -> Result:
        """Return the result of an earlier attempt of a call that is denied now. Raises: ``denial``.

        A write can cause the denial of its own retry: once it has deleted a key, a caller who may
        not list the bucket is denied instead of learning that the key is missing.
        """

        def query(view: View) -> Result | None:
            assert attempt is not None
            saved = view.invocation(attempt.fingerprint)
            if saved is None or attempt.now_ms >= saved.expires_ms:
                return None
            if self._authorization is not None and not self._authorization.has_valid_caller(view):
                return None
            return saved.result if self.lookups.is_valid_key(view, attempt.access_key) else None

        result = None if attempt is None else await self.read_unauthorized(query)
        if result is None:
            raise denial
        return result

    async def _propose_fenced(
        self, authorization: Authorization, command: Command, attempt: Attempt | None
    ) -> Result:
        """Propose the command, and authorize it again if the access settings changed meanwhile.

        A request that was never authorized carries epoch 0. Apply accepts that only from the owner
        of a bucket whose access settings have never changed.
        """
        catalog = self._catalog
        factory = self._factory
        state = catalog.link.state
        if state.is_clock_off and await self._holds(authorization, _depends_on_time):
            raise ExcessiveClockSkew("the clock of this node differs from that of others")
        latest_ms = state.retention_start_ms_max
        if (
            latest_ms is not None
            and retention_times.retention_start_ms(command) > latest_ms
            and await self._holds(authorization, partial(retention_times.starts_retention, command))
        ):
            raise ClockFarAhead("the clock is over 90 days ahead of the trusted time")
        if not authorization.is_authorized and (
            authorization.needs_precheck or authorization.bucket in factory.fenced_buckets
        ):
            await self.check(_only_authorize)
        result = await self._send(authorization.fence(command), attempt)
        if not authorization.is_stale(result):
            return result
        factory.note_fenced(authorization.bucket)
        for _ in conflict_attempts(self.slowdown):
            async with factory.retry_lock(command):
                await self.read(_only_authorize)
                if authorization.handler_retries:
                    break
                result = await self._send(authorization.fence(command), attempt)
            if not authorization.is_stale(result):
                break
        return result

    def _send(self, command: Command, attempt: Attempt | None) -> Awaitable[Result]:
        if attempt is not None:
            assert isinstance(command, RetriedWrite)
            command = Idempotent(
                fingerprint=attempt.fingerprint, now_ms=attempt.now_ms, write=command
            )
        return self._catalog.link.propose(command)

    async def _holds(
        self, authorization: Authorization, test: Callable[[View, BucketRecord], bool]
    ) -> bool:
        """Apply ``test`` to the request's bucket, if it exists. Raises: Unavailable, NotAllowed."""

        def query(view: View) -> bool:
            bucket = view.bucket(authorization.bucket)
            return bucket is not None and test(view, bucket)

        # If the handler retries by itself, do not authorize again. That would put a new fencing
        # token on decisions that the handler made under the old access settings.
        checked = None if authorization.handler_retries else authorization
        return await self._catalog.read(self._authorized(checked, query))


def _depends_on_time(view: View, bucket: BucketRecord) -> bool:
    """Return whether a wrong date would expire a version or a retention early, or spoil history."""
    return bool(has_lock(bucket) or bucket.window or lifecycle(view, bucket))


def conflict_attempts(slowdown: Slowdown) -> Iterator[None]:
    """Yield once for each attempt of a write that must be repeated after a conflicting change.

    The attempts end at the commit deadline. A fixed count would not do: of N concurrent changes
    only one wins each round, so the last needs N attempts. Each attempt waits for the cluster, so
    the loop does not spin.
    """
    loop = asyncio.get_running_loop()
    began_s = loop.time()
    yield
    while loop.time() < began_s + slowdown.disk_stretched(COMMIT_S_MAX):
        yield


def _only_authorize(_: View) -> None:
    """An empty query, for a read whose only purpose is to authorize the request."""
