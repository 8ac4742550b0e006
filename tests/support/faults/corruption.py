"""Other bytes in a file that a process has open, or mapped."""

from __future__ import annotations

from pathlib import Path


def write_over(path: Path, sound: bytes, rotten: bytes) -> None:
    """In place, from where ``sound`` first stands. Raises: ValueError, if it stands nowhere."""
    at = path.read_bytes().index(sound)
    with path.open("r+b") as file:
        file.seek(at)
        file.write(rotten)


def rot_body(catalog: Path, body: bytes) -> None:
    """One bit of a small body of more than 100 bytes, in the file of a catalog."""
    write_over(catalog, body[:101], body[:100] + bytes([body[100] ^ 1]))
