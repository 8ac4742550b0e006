"""The page in which a core publishes its log position."""

from sos.link.key_filter import ALL_KEYS, NO_KEYS
from sos.link.position import (
    PAGE_BYTES,
    Position,
    PositionReader,
    members_digest,
    new_page,
    write_position,
)

_KEYS = ALL_KEYS // 3
_OLD = Position(0, 3, False, members_digest(["a", "b"]), 255, 0, 255, 1, 10.0)
_NEW = Position(1, 4, True, members_digest(["a", "c"]), 256, 255, 254, 2, 11.0, _KEYS)


def test_reader_sees_each_position_and_its_withdrawal():
    page = new_page()
    reader = PositionReader(page)
    assert reader.read() is None
    for position in (_OLD, _NEW, None, _OLD, _OLD._replace(unapplied_keys=NO_KEYS)):
        write_position(page, position)
        assert reader.read() == position


def test_torn_record_is_never_taken_for_a_position():
    """Any range of the new bytes may become visible first."""
    old, new, page = new_page(), new_page(), new_page()
    write_position(old, _OLD)
    write_position(new, _NEW)
    reader = PositionReader(page)
    for start in range(PAGE_BYTES):
        for stop in range(start, PAGE_BYTES + 1):
            page[:] = old[:start] + new[start:stop] + old[stop:]
            assert reader.read() == (_OLD if page == old else _NEW if page == new else None)
