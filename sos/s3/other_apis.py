"""The interface of an API that shares the S3 port, such as STS."""

from typing import Final, Protocol

from sos.s3.errors import S3Error
from sos.s3.exchange import RawBody, Response
from sos.s3.http.head import RequestHead
from sos.s3.request_log import RequestRecord

MINIO_PREFIX: Final = "/minio/"


class OtherApi(Protocol):
    """Routes, authenticates and answers its own requests. ``S3App`` counts and logs them."""

    def claims(self, head: RequestHead) -> bool:
        """Whether the request is for this API. Its path is "/" or starts with ``MINIO_PREFIX``."""
        ...

    async def answer(self, head: RequestHead, body: RawBody, record: RequestRecord) -> Response:
        """Answer a request, and set ``record.operation`` to one of a fixed set of labels.

        Raises whatever an S3 handler may raise.
        """
        ...

    def error_response(self, error: S3Error, record: RequestRecord) -> Response:
        """Render an error in this API's format."""
        ...
