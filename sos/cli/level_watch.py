"""Announces a rise of the feature level that no single response reports."""

from collections.abc import Iterator
from contextlib import contextmanager, suppress

from sos.admin.client import send_request
from sos.admin.operations.public import STATUS_PATH
from sos.base.errors import SosError
from sos.base.reporting.level_notice import announce_rise, encode_rise
from sos.net.address import Address

_STATUS_S_MAX = 5.0


@contextmanager
def watching_level(admin: Address) -> Iterator[None]:
    """Compare the level around work that uses the bulk channel, or that the leader carries out."""
    before = _level_at(admin)
    try:
        yield
    finally:
        if before and (after := _level_at(admin)):
            announce_rise(encode_rise(before, after))


def _level_at(admin: Address) -> int | None:
    with suppress(SosError):  # The work reports its own errors.
        level = send_request(admin, "GET", STATUS_PATH, timeout_s=_STATUS_S_MAX).field("level")
        return level if isinstance(level, int) else None
    return None
