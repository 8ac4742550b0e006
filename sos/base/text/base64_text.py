"""Decodes base64 that users wrote. Pure."""

from base64 import b64decode


def decode_base64(text: str) -> bytes:
    """Decode strictly, but accept padding after a complete group. Raises: ValueError."""
    unpadded = text.rstrip("=")
    return b64decode(unpadded if unpadded and len(unpadded) % 4 == 0 else text, validate=True)
