"""The document of ``?sos-leading-slash``. Pure."""

from __future__ import annotations

from typing import Final

from sos.s3.protocol.xml import child_texts, document, element, parse_document

SELECTOR: Final = "sos-leading-slash"
ROOT: Final = "LeadingSlashConfiguration"
DROP: Final = b"Drop"  # The only stored form. A bucket without the setting keeps the slash.


def parse_leading_slash(data: bytes) -> bytes:
    """Return the stored form. Raises: MalformedXML."""
    return child_texts(parse_document(data, ROOT))["Mode"].encode()


def render_leading_slash(stored: bytes) -> bytes:
    return document(ROOT, element("Mode", stored.decode()))
