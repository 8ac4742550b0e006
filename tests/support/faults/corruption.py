"""Corrupts a file in place, so that a process that has it open or mapped sees the change."""

from pathlib import Path


def overwrite_bytes(path: Path, original: bytes, replacement: bytes) -> None:
    """Overwrite the first occurrence of ``original``. Raises ValueError if there is none."""
    at = path.read_bytes().index(original)
    with path.open("r+b") as file:
        file.seek(at)
        file.write(replacement)


def corrupt_inline_body(catalog: Path, body: bytes) -> None:
    """Flip one bit of an inline body, longer than 100 bytes, in a catalog file."""
    overwrite_bytes(catalog, body[:101], body[:100] + bytes([body[100] ^ 1]))
