"""Version ids are opaque, and SOS recognizes the ids that it issued."""

import re

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sos.catalog.schema.model import NULL_VERSION, VersionNumber
from sos.s3.errors import InvalidArgument
from sos.s3.protocol.version_ids import (
    parse_position_marker,
    parse_version_id,
    position_marker,
    version_id,
    version_ids,
)

SECRET, OTHER = b"s" * 32, b"o" * 32


@given(number=st.integers(1, (1 << 64) - 1))
def test_id_decodes_only_with_its_secret(number: int) -> None:
    """An id is valid on every node, but not in another cluster or as a position marker."""
    text = version_id(SECRET, VersionNumber(number))
    assert re.fullmatch(r"[A-Za-z0-9_-]{32}", text)
    assert parse_version_id(SECRET, text) == number
    assert parse_position_marker(SECRET, text) is None
    with pytest.raises(InvalidArgument):
        parse_version_id(OTHER, text)
    assert parse_position_marker(SECRET, position_marker(SECRET, number)) == number
    with pytest.raises(InvalidArgument):
        parse_version_id(SECRET, position_marker(SECRET, number))


@given(text=st.text(max_size=40))
def test_unissued_id_is_rejected(text: str) -> None:
    """Arbitrary text causes InvalidArgument, and no other exception."""
    if text == "null":
        return
    with pytest.raises(InvalidArgument):
        parse_version_id(SECRET, text)


def test_null() -> None:
    """The null version is written while versioning is off or suspended."""
    assert version_id(SECRET, NULL_VERSION) == "null"
    assert parse_version_id(SECRET, "null") == NULL_VERSION


def test_batch_ids_equal_single_ids() -> None:
    """Batch encoding matches single encoding, with null versions at any position."""
    versions = [VersionNumber(number) for number in (5, 0, 1 << 40, 0, (1 << 64) - 1, 6)]
    assert version_ids(SECRET, versions) == [version_id(SECRET, each) for each in versions]
    assert version_ids(SECRET, []) == []
