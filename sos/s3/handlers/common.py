"""How a handler names its operation, and the checks and errors that several handlers share."""

from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any, Final

from sos.catalog.rules.objects.undo import change_id
from sos.catalog.schema.model import BucketRecord, Stored, account_number
from sos.catalog.schema.results import Rejection, Transacted
from sos.s3.documents.transaction import CHANGE_HEADER
from sos.s3.error_map import Subject, s3_error_for
from sos.s3.errors import AccessDenied, S3Error
from sos.s3.exchange import Exchange, Response
from sos.s3.protocol.retries import parse_invocation
from sos.s3.routing.operations import BucketOperation
from sos.s3.routing.registry import DECLARATIONS
from sos.service.objects.requests import Invocation

if TYPE_CHECKING:
    from sos.s3.cluster_info import ClusterInfo
    from sos.service.buckets.service import BucketService


DELETE_MARKER_HEADER: Final = ("x-amz-delete-marker", "true")

type _Method[Owner, Op] = Callable[[Owner, Exchange, Op], Coroutine[Any, Any, Response]]
Handler = Callable[[Exchange, Any], Coroutine[Any, Any, Response]]

_METHODS: Final[dict[type, _Method[Any, Any]]] = {}  # Filled while the handlers are imported.


def handles[Owner, Operation](
    operation: type[Operation],
) -> Callable[[_Method[Owner, Operation]], _Method[Owner, Operation]]:
    """Mark a method as the only handler of ``operation``. The method is not wrapped."""

    def register(method: _Method[Owner, Operation]) -> _Method[Owner, Operation]:
        assert operation not in _METHODS, f"{operation.__name__} has two handlers"
        _METHODS[operation] = method
        return method

    return register


def bind_handlers(*owners: object) -> dict[type, Handler]:
    """Return the handler of every parsed operation, from among the methods of ``owners``."""
    handlers = {
        operation: getattr(owner, method.__name__)
        for owner in owners
        for operation, method in _METHODS.items()
        if method.__qualname__.startswith(f"{type(owner).__name__}.")
    }
    unmatched = handlers.keys() ^ {
        declaration.operation for declaration in DECLARATIONS if declaration.parse
    }
    assert not unmatched, f"these operations lack a handler or a declaration: {unmatched}"
    return handlers


class BucketChecker:
    """Checks that a bucket exists, allows the request, and has the expected owner."""

    def __init__(self, buckets: BucketService, cluster: ClusterInfo) -> None:
        self._buckets = buckets
        self._cluster = cluster

    async def check_owner(
        self, exchange: Exchange, bucket: str, expected_owner: str | None, key: str | None = None
    ) -> None:
        """Enforce ``x-amz-expected-bucket-owner``, which is a canonical id or an account number.

        ``key`` is as in ``find_bucket``. Raises: AccessDenied, NoSuchBucket.
        """
        if expected_owner is None:
            return
        owner = self._cluster.canonical_id((await self.find_bucket(exchange, bucket, key)).owner)
        if expected_owner not in (owner, account_number(owner)):
            raise AccessDenied

    async def find_bucket(
        self, exchange: Exchange, bucket: str, key: str | None = None
    ) -> BucketRecord:
        """Read the bucket, and authorize the request in that view.

        A GET or HEAD passes its ``key``, and then waits for no write to another key.
        Raises: NoSuchBucket, NotAllowed.
        """
        record = await self._buckets.find(exchange.session, exchange.access_key, bucket, key)
        if isinstance(record, Rejection):
            raise rejected(record, exchange, bucket)
        return record

    async def check_access(self, exchange: Exchange, operation: BucketOperation) -> None:
        """Check the bucket, the authorization and the expected owner before the body is read.

        Raises: NoSuchBucket, AccessDenied.
        """
        rejection = await self._buckets.check(
            exchange.session, exchange.access_key, operation.bucket
        )
        if rejection is not None:
            raise rejected(rejection, exchange, operation.bucket)
        await self.check_owner(exchange, operation.bucket, operation.expected_owner)


def invocation_if(exchange: Exchange, *, is_conditional: bool) -> Invocation | None:
    """Return the SDK call of a conditional write. Other writes are not deduplicated."""
    return parse_invocation(exchange.head.headers) if is_conditional else None


def change_headers(exchange: Exchange, result: Stored | Transacted) -> list[tuple[str, str]]:
    """Return the id of a write's change, if the client asks for it."""
    if CHANGE_HEADER not in exchange.head.headers:
        return []
    epoch = exchange.session.peek(lambda view: view.member_list().epoch)
    return [(CHANGE_HEADER, str(change_id(result, epoch)))]


def rejected(
    result: object,
    exchange: Exchange,
    bucket: str = "",
    key: str = "",
    version_id: str | None = None,
) -> S3Error:
    """Return the S3 error for a rejection. Any other ``result`` here is a bug."""
    assert isinstance(result, Rejection), f"the catalog answered {type(result).__name__}"
    subject = Subject(
        bucket=bucket, key=key, access_key=exchange.caller.access_key, version_id=version_id or ""
    )
    return s3_error_for(result, subject)
