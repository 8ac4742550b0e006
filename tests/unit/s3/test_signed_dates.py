"""Tests that every ``Date`` header which parses also has a SigV4 form, on every system."""

import pytest

from sos.shared.dates import format_amz_date, parse_request_date


@pytest.mark.parametrize(
    ("header", "signed"),
    [
        ("Wed, 25 Nov 2026 10:11:12 GMT", "20261125T101112Z"),
        ("Sat, 01 Jan 4000 00:00:00 GMT", "40000101T000000Z"),
        ("Fri, 31 Dec 9999 23:59:60 GMT", "99991231T235959Z"),
    ],
)
def test_date_header_has_a_signed_form(header, signed):
    assert format_amz_date(parse_request_date(header)) == signed
