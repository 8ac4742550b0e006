"""The space that a change of the erasure scheme frees or needs. Each letter is a member."""

import pytest

from sos.catalog.schema.replicas.holder_sets import HolderSet
from sos.cluster.health.conversion import Conversion, EncodedSpace
from sos.shared.redundancy import Scheme


def convert(target, encodable_bytes=0, **room_bytes):
    space = EncodedSpace(target)
    encoded = HolderSet(holders=tuple("abc"), blob_count=1, size_bytes=100, scheme=Scheme(2, 1))
    space.add([encoded, HolderSet(holders=tuple("abc"), blob_count=1, size_bytes=999)])
    return space.conversion(encodable_bytes=encodable_bytes, copies=3, room_bytes=room_bytes)


def test_encoding_fits_into_the_space_of_the_replicas():
    assert convert(Scheme(2, 1), 200, a=0, b=0, c=0) == Conversion(200, 600, 300, 0)


@pytest.mark.parametrize(
    ("room_bytes", "lacking_bytes"),
    [
        ({"a": 50, "b": 50, "c": 50}, 0),
        ({"a": 9999, "b": 50, "c": 40}, 10),
        ({"a": 50, "b": 50, "c": 40, "d": 10}, 0),
        ({"a": 50, "b": 50}, 0),
    ],
)
def test_replicas_need_room_on_distinct_members(room_bytes, lacking_bytes):
    assert convert(None, 200, **room_bytes) == Conversion(100, 150, 300, lacking_bytes)


def test_wider_scheme_needs_room_on_another_member():
    assert convert(Scheme(2, 2), a=999, b=999, c=999, d=20) == Conversion(100, 150, 200, 30)
