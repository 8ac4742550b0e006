"""Recognizes and authenticates MinIO's admin calls on the S3 port."""

import json
import re
from collections.abc import Callable
from functools import cache
from typing import TYPE_CHECKING, Final

from sos.base.timing.clock import Clock
from sos.iam.errors import excerpt
from sos.iam.query.api import NO_BUCKET, Call
from sos.iam.query.errors import ActionNotImplemented
from sos.s3.access.policy.context import SIGNED, context_of_request
from sos.s3.auth.authenticate import Authenticator
from sos.s3.auth.payload_hash import BUFFERED_BYTES_MAX, read_small_body, with_payload_hash
from sos.s3.errors import AccessDenied, InvalidRequest, S3Error
from sos.s3.exchange import RawBody, Response
from sos.s3.http.head import RequestHead
from sos.s3.request_log import RequestRecord
from sos.s3.routing.addressing import host_bucket
from sos.s3.routing.target import UNSUPPORTED
from sos.s3.settings import S3Settings
from sos.service.catalog_access.client import CatalogClient
from sos.shared.signing_keys import ALGORITHM

if TYPE_CHECKING:
    from sos.minio.admin.service import AdminService

_PATH: Final = re.compile(r"/minio/(?:admin|kms)/v\d/")
_EMPTY_REGION: Final = "//s3/aws4_request"
_ADMIN_PARAMETERS: Final = frozenset(  # No S3 operation has these query parameters.
    {
        "accessKey",
        "action",
        "bucket",
        "group",
        "listType",
        "name",
        "restoreId",
        "user",
        "userOrGroup",
    }
)
_PUTS_WITHOUT_PARAMETERS: Final = re.compile(
    r"add-service-account|update-group-members|set-config-kv|config|import-iam|site-replication/\w+"
)
# The SOS command that an error suggests instead of a call. The first pattern in the path counts.
_COMMANDS: Final = (
    ("idp-config|ldap|openid", "sos issuer"),
    ("polic", "sos policy"),
    ("service-account|access-key", "sos user key"),
    ("group", "sos group"),
    ("user", "sos user"),
    ("quota", "sos bucket quota"),
    ("kms", "sos master-key"),
    ("config", "sos config` or `sos webhook"),
    ("health", "sos doctor"),
    ("heal", "sos scrub"),
    ("pools|rebalance", "sos member"),
    ("speedtest", "sos bench"),
    ("import", "sos import"),
    ("replica|remote-target", "sos mirror"),
    ("export", "sos backup"),
    ("service|update", "sos serve"),
    ("", "sos status"),
)


class MinioAdminApi:
    """An ``OtherApi``. ``load_service`` is called at the first request, to save idle memory."""

    def __init__(
        self,
        authenticator: Authenticator,
        catalog: CatalogClient,
        load_service: Callable[[], AdminService],
        *,
        settings: S3Settings,
        clock: Clock,
    ) -> None:
        self._authenticator = authenticator
        self._catalog = catalog
        self._service = cache(load_service)
        self._settings = settings
        self._clock = clock

    def claims(self, head: RequestHead) -> bool:
        """Distinguish an admin call from a request for an object in a bucket named ``minio``.

        Such objects stay reachable, also below ``admin/v3/``. If a MinIO SDK signs with a region,
        however, its PUT to the path of a call counts as that call, and its GET without parameters
        reads the bucket.
        """
        if not (prefix := _PATH.match(head.path)):
            return False
        if host_bucket(head.headers.get("host", ""), self._settings.domains):
            return False
        has_no_region = _EMPTY_REGION in head.headers.get("authorization", "")
        if has_no_region or not _ADMIN_PARAMETERS.isdisjoint(head.params):
            return True
        # MinIO's SDKs can be given a region, and some of their calls then look like S3 requests.
        if not head.headers.get("user-agent", "").startswith("MinIO"):
            return False
        if head.method == "PUT" and _PUTS_WITHOUT_PARAMETERS.fullmatch(head.path, prefix.end()):
            return True
        return self._catalog.peek(lambda view: view.bucket("minio") is None)

    async def answer(self, head: RequestHead, body: RawBody, record: RequestRecord) -> Response:
        """Authenticate and run a call. An unknown or disabled call is rejected before that.

        Raises: S3Error, Unavailable, OutcomeUnknown.
        """
        record.operation = f"minio:{UNSUPPORTED}"
        name = _PATH.sub("", head.path, 1)
        command = next(text for pattern, text in _COMMANDS if re.search(pattern, head.path))
        if not self._settings.minio_compat:
            raise ActionNotImplemented(
                message="This is SOS, which serves MinIO's admin API only with --s3-compat minio."
                f" Use `{command}`."
            )
        route = self._service().find(head.method, name)
        if route is None:
            raise ActionNotImplemented(
                message=f"This is SOS, which does not implement MinIO's admin call {excerpt(name)}."
                f" See `{command}`."
            )
        record.operation = route.name
        if route.concerns_identities and not self._settings.iam_api:
            raise AccessDenied(
                message=f"This call is turned off by --s3-iam-api false. Use `{command}`."
            )
        # Other kinds of signature do not cover the body.
        if not head.headers.get("authorization", "").startswith(ALGORITHM):
            raise AccessDenied(message="An admin call needs a Version 4 Authorization header.")
        data = await read_small_body(head, body)
        if data is None:
            raise InvalidRequest(
                message=f"The body exceeds {BUFFERED_BYTES_MAX} bytes.", close=True
            )
        signed = with_payload_hash(head, data)
        _, caller = await self._authenticator.authenticate(signed, NO_BUCKET, any_region=True)
        record.note_caller(caller)
        record.note_authenticated()
        context = context_of_request(
            signed,
            record,
            auth_type=SIGNED,
            region=self._settings.region,
            now_ms=self._clock.wall_ms(),
        )
        call = Call(caller, record.address, context)
        return await self._service().run(route, call, head.query, data)

    def error_response(self, error: S3Error, record: RequestRecord) -> Response:
        fields = {
            "Code": error.code,
            "Message": error.message,
            "Resource": record.resource,
            "RequestId": record.request_id,
        }
        headers = [("Content-Type", "application/json"), *error.headers]
        return Response(error.status, headers, json.dumps(fields).encode())
