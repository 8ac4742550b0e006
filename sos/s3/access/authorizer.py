"""Where the judgement of each request begins, and what nobody may do without a signature."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sos.s3.access.authorize import WITH_SOURCE, Admission
from sos.s3.access.limited_keys import check_limits, is_limited
from sos.s3.access.rules_cache import RulesCache
from sos.s3.errors import AccessDenied, InvalidRequest
from sos.s3.routing import operations as ops
from sos.service.catalog_client import ADMISSION

if TYPE_CHECKING:
    from sos.base.clock import Clock
    from sos.catalog.schema.model import AccessKeyRecord
    from sos.s3.exchange import Client
    from sos.s3.handlers.common import Cluster
    from sos.s3.http.head import RequestHead
    from sos.s3.routing.operations import Operation


class Admissions:
    """Begins the admission of each request, and keeps what all of them need."""

    def __init__(self, cluster: Cluster, clock: Clock) -> None:
        self.cluster = cluster
        self.clock = clock
        self.rules = RulesCache()

    def begin(
        self,
        key: AccessKeyRecord,
        operation: Operation | ops.PostObject,
        head: RequestHead,
        client: Client,
        proof: str,
    ) -> None:
        """Judge ``operation`` in every view and for every command of this task from now on.

        ``proof``: how the request was signed, as S3 calls it; empty: it was not. Raises: AccessDenied, InvalidRequest.
        """
        if is_limited(key):
            check_limits(key, operation)
        if proof:
            client.note_admitted()
        else:
            _check_anonymous(operation)
        if isinstance(operation, _OF_ACCOUNT):
            ADMISSION.set(None)  # about the buckets of the account itself
        else:
            ADMISSION.set(Admission(self, key, operation, head, client, proof))


_OF_ACCOUNT: Final = (ops.ListBuckets, ops.CreateBucket)


def _check_anonymous(operation: Operation | ops.PostObject) -> None:
    """What nobody may do, whatever a bucket says. Raises: AccessDenied, InvalidRequest."""
    if isinstance(operation, _OF_ACCOUNT):
        raise AccessDenied
    if isinstance(operation, ops.CreateMultipartUpload):
        raise AccessDenied(
            message="Anonymous users cannot initiate multipart uploads.  Please authenticate."
        )
    if isinstance(operation, WITH_SOURCE):
        raise AccessDenied(message="Anonymous users cannot copy objects.  Please authenticate.")
    if isinstance(operation, ops.ReadOperation) and operation.overrides:
        raise InvalidRequest(
            message="Request specific response headers cannot be used for anonymous GET requests."
        )
