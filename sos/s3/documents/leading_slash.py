"""The document of ``?sos-leading-slash``. Pure."""

from sos.s3.protocol.xml import child_texts, parse_document
from sos.shared.leading_slash import ROOT


def parse_leading_slash(data: bytes) -> bytes:
    """Return the stored form. Raises: MalformedXML."""
    return child_texts(parse_document(data, ROOT))["Mode"].encode()
