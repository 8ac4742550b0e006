"""Operations that read a bucket's change feed. Pure.

Both are authorized as a listing of their prefix without a delimiter, which would show the same
keys.
"""

import re
from typing import Final

from sos.base.limits import FEED_WAIT_S_MAX, LIST_KEYS_MAX
from sos.s3.documents.listener_records import check_wildcards, parse_event_types
from sos.s3.documents.listing import ListParameters
from sos.s3.errors import InvalidArgument
from sos.s3.routing.declaration import Declaration, KeyLevel, KeyScope, Request, Resource, declare
from sos.s3.routing.operations.common import parse_count
from sos.s3.routing.operations.listing import ListOperation

_SECONDS: Final = re.compile(r"\d{1,9}(\.\d{1,20})?", re.ASCII)
_PING_S_MAX: Final = 10  # Also the default. A listener renews its lease between two waits.
_RECORDS_PER_WRITE: Final = 100  # Bounds the memory of a listener that does not read.


def _list_parameters(request: Request, prefix: str, limit: int) -> ListParameters:
    """Refuse the parameters that a policy could mistake for limits of the listing."""
    for name in ("delimiter", "max-keys"):
        if name in request.params:
            message = f"The change feed does not take {name}."
            raise InvalidArgument(name, request.params[name], message=message)
    return ListParameters(prefix=prefix, delimiter="", max_keys=limit, encodes_url=False)


class GetBucketChanges(ListOperation, frozen=True, kw_only=True):
    """``after`` is a cursor, "now", or None for the oldest event."""

    after: str | None
    wait_s: float


def _parse_get_changes(request: Request) -> GetBucketChanges:
    wait = request.params.get("wait", "0")
    if not _SECONDS.fullmatch(wait) or float(wait) > FEED_WAIT_S_MAX:
        message = f"wait must be a number of seconds between 0 and {FEED_WAIT_S_MAX}."
        raise InvalidArgument("wait", wait, message=message)
    limit = parse_count(request, "limit", most=LIST_KEYS_MAX)
    return GetBucketChanges(
        bucket=request.bucket,
        expected_owner=request.expected_owner,
        list=_list_parameters(request, request.params.get("prefix", ""), limit),
        after=request.params.get("after"),
        wait_s=float(wait),
    )


declare(
    Declaration(
        operation=GetBucketChanges,
        method="GET",
        resource=Resource.BUCKET,
        selector="sos-changes",
        parameters=("after", "prefix", "wait", "limit"),
        parse=_parse_get_changes,
        actions=("s3:listbucket",),
        key_level=KeyLevel.READ,
        key_scope=KeyScope.LISTING,
    )
)


class ListenBucketNotification(ListOperation, frozen=True, kw_only=True):
    """MinIO's stream of events. ``ping_s`` is the longest time without a line.

    ``prefix`` and ``suffix`` may have wildcards. ``list.prefix`` ends before the first one.
    """

    event_types: frozenset[str]
    prefix: str
    suffix: str
    ping_s: int


def _parse_listen(request: Request) -> ListenBucketNotification:
    prefix = request.params.get("prefix", "")
    suffix = request.params.get("suffix", "")
    check_wildcards("prefix", prefix)
    check_wildcards("suffix", suffix)
    return ListenBucketNotification(
        bucket=request.bucket,
        expected_owner=request.expected_owner,
        list=_list_parameters(request, prefix.partition("*")[0], _RECORDS_PER_WRITE),
        event_types=parse_event_types(text for name, text in request.query if name == "events"),
        prefix=prefix,
        suffix=suffix,
        ping_s=parse_count(request, "ping", most=_PING_S_MAX),
    )


declare(
    Declaration(
        operation=ListenBucketNotification,
        method="GET",
        resource=Resource.BUCKET,
        when=lambda head: "events" in head.params,
        parameters=("events", "prefix", "suffix", "ping"),
        parse=_parse_listen,
        actions=("s3:listbucket",),
        key_level=KeyLevel.READ,
        key_scope=KeyScope.LISTING,
    )
)
