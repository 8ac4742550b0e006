"""Fills a small file system, to simulate a full disk."""

from pathlib import Path

from sos.host.filesystem import files, lookup

_FILLER = "not-ours"


def fill(directory: Path) -> None:
    """Use up all free space with a filler file."""
    with (directory / _FILLER).open("ab", buffering=0) as file:
        for size in (1 << 20, 1 << 12, 1):
            block = bytes(size)
            try:
                while True:
                    file.write(block)
            except OSError:
                continue


def is_full(directory: Path) -> bool:
    """Whether even a single byte cannot be written."""
    probe = directory / f"{_FILLER}-probe"
    try:
        probe.write_bytes(b"x")
    except OSError:
        return True
    finally:
        probe.unlink(missing_ok=True)
    return False


def free(directory: Path) -> None:
    """Delete the filler file durably, so that a simulated power cut does not bring it back."""
    filler = directory / _FILLER
    if not lookup.exists(filler):
        return
    filler.unlink()
    files.sync_path(directory)
