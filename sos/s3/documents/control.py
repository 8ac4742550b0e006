"""The documents of the S3 Control API, version 2018-08-20. Pure."""

from typing import Final

from sos.s3.documents.tagging import BUCKET_TAGS_MAX, Tags, parse_tag_nodes, render_tags
from sos.s3.errors import S3Error
from sos.s3.protocol.xml import parse_document, quoted
from sos.shared.xml_text import DECLARATION, document, element

_NAMESPACE: Final = "http://awss3control.amazonaws.com/doc/2018-08-20/"


def parse_tag_request(data: bytes) -> Tags:
    """Parse the body of a TagResource. Raises: MalformedXML, InvalidTag, BadRequest."""
    (tags,) = parse_document(data, "TagResourceRequest")
    return parse_tag_nodes(tags, BUCKET_TAGS_MAX)


def render_resource_tags(tags: Tags) -> bytes:
    """Render the result of a ListTagsForResource."""
    content = f"<Tags>{render_tags(tags)}</Tags>"
    return document("ListTagsForResourceResult", content, namespace=_NAMESPACE)


def render_control_error(error: S3Error, *, request_id: str, host_id: str) -> bytes:
    """Render an error. Unlike S3, S3 Control wraps the ``<Error>`` element."""
    fields = (("Code", error.code), ("Message", error.message), *error.fields)
    content = "".join([quoted(name, text) for name, text in fields])
    ids = element("RequestId", request_id) + element("HostId", host_id)
    return f"{DECLARATION}<ErrorResponse><Error>{content}</Error>{ids}</ErrorResponse>".encode()
