"""The entry point of ``sos.client``."""

import secrets
from collections.abc import Iterable

from sos.client._changes import Changes
from sos.client._snapshots import Snapshots
from sos.client._transactions import Condition, Operation, Result, encode_transaction, parse_results
from sos.client._transport import Request, Transport


class Client:
    """Adds transactions, the change feed and snapshots to ``s3``, a boto3 S3 client.

    Requests use the endpoint, credentials, addressing style, TLS settings and retries of ``s3``.
    Threads may share a ``Client``.
    """

    def __init__(self, s3: object) -> None:
        self._transport = Transport(s3)

    def transaction(
        self,
        bucket: str,
        operations: Iterable[Operation],
        *,
        conditions: Iterable[Condition] = (),
        token: str | None = None,
    ) -> list[Result]:
        """Apply all operations or none, and return one result for each, in order.

        Conditions and sources see the bucket as it was before the transaction.

        A request that repeats a ``token`` returns the first result. The default token is random,
        which makes boto3's retries safe. Pass a token to repeat the call yourself after a
        connection error or a 5xx status, because the transaction may then have been applied.

        Raises: ConditionFailed, OperationRefused, and botocore's exceptions.
        """
        token = secrets.token_hex(16) if token is None else token
        request = Request(
            name="Transaction",
            method="POST",
            bucket=bucket,
            query={"sos-transaction": ""},
            body=encode_transaction(operations, conditions, token),
        )
        return self._transport.send(request, parse_results)

    def changes(
        self,
        bucket: str,
        *,
        after: str | None = None,
        prefix: str = "",
        follow: bool = False,
        reconnect_s: float = 300.0,
    ) -> Changes:
        """Return an iterator over the events of keys that start with ``prefix``, in commit order.

        ``after`` is a cursor, ``"now"`` for the moment of this call, or None for the oldest event
        kept. The iterator ends at the newest event. With ``follow``, it waits for more instead.

        This call sends the first request, so a wrong endpoint or cursor fails here. Later, the
        iterator retries an unavailable node for ``reconnect_s``, which may be ``math.inf``.

        Raises: CursorExpired, ChangeFeedNotEnabled, and botocore's exceptions. So does iteration.
        """
        return Changes(
            self._transport,
            bucket,
            after=after,
            prefix=prefix,
            follow=follow,
            reconnect_s=reconnect_s,
        )

    def snapshots(self, bucket: str) -> Snapshots:
        """Return the methods for the bucket's snapshots, history, rollbacks and forks."""
        return Snapshots(self._transport, bucket)
