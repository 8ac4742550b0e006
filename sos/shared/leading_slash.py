"""The names and the rendering of the setting ``?sos-leading-slash``. Pure."""

from typing import Final

from sos.shared.xml_text import document, element

SELECTOR: Final = "sos-leading-slash"
ROOT: Final = "LeadingSlashConfiguration"
DROP: Final = b"Drop"  # The only stored form. A bucket without the setting keeps the slash.


def render_leading_slash(stored: bytes) -> bytes:
    return document(ROOT, element("Mode", stored.decode()))
