"""The errors that STS and IAM have in common, and their document."""

from typing import Final

from sos.s3.errors import S3Error
from sos.s3.exchange import Response
from sos.shared.xml_text import element

TEXT_XML: Final = ("Content-Type", "text/xml")
_MESSAGE_CHARS_MAX: Final = 2000
# The authenticator raises S3's errors. These have another code and status in the query protocol.
_RENAMED: Final = {
    "InvalidAccessKeyId": ("InvalidClientTokenId", 403),
    "InvalidToken": ("InvalidClientTokenId", 403),
    "ExpiredToken": ("ExpiredToken", 403),
    "AuthorizationHeaderMalformed": ("IncompleteSignature", 400),
    "InternalError": ("InternalFailure", 500),
}


class MissingAuthenticationToken(
    S3Error,
    status=403,
    message="This call needs a Signature Version 4 in the Authorization header.",
):
    """The request is unsigned or presigned."""


class ActionNotImplemented(
    S3Error, status=501, code="NotImplemented", message="SOS does not implement this action."
):
    """The action or its API is unknown."""


def wire_code(error: S3Error) -> tuple[str, int]:
    """Return the code and the status that the client gets."""
    return _RENAMED.get(error.code, (error.code, error.status))


def render_error(error: S3Error, namespace: str, request_id: str) -> Response:
    """Return the ``ErrorResponse`` document."""
    code, status = wire_code(error)
    # A message may quote the request, and XML cannot hold control characters.
    printable_message = "".join(filter(str.isprintable, error.message[:_MESSAGE_CHARS_MAX]))
    fields = (
        element("Type", "Sender" if status < 500 else "Receiver")
        + element("Code", code)
        + element("Message", printable_message)
    )
    document = (
        f'<ErrorResponse xmlns="{namespace}"><Error>{fields}</Error>'
        f"{element('RequestId', request_id)}</ErrorResponse>"
    )
    return Response(status, [TEXT_XML, *error.headers], document.encode())
