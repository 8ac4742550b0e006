"""Times and base64 that a release accepted keep their meaning on every version of Python."""

from datetime import datetime

import pytest

from sos.base.text.base64_text import decode_base64
from sos.base.text.iso_8601 import parse_any_form
from sos.base.text.times import parse_iso_time
from sos.s3.access.policy.conditions import Kind, check_value

# The results of Python 3.11.
TIMES = {
    "2030-01-05": "2030-01-05T00:00:00",
    "20300105T143000Z": "2030-01-05T14:30:00+00:00",
    "2030-W02-3 14:30:15,1234567-01:30": "2030-01-09T14:30:15.123456-01:30",
    "2030W023T14": "2030-01-09T14:00:00",
    "2030-01-05T14.00Z": "2030-01-05T14:00:00+00:00",
    "2030-01-05T14.30": "2030-01-05T14:00:00.300000",
    "2030-01-05T14:30.5": "2030-01-05T14:30:00.500000",
    "2030-01-05T14:30:00.Z": "2030-01-05T14:30:00+00:00",
    "2030-01-05T14:30:00 +01": "2030-01-05T14:30:00+01:00",
    "2030-01-05T14:30:00:123Z": "2030-01-05T14:30:00.123000+00:00",
    "2030-01-05T14:30+01:60": "2030-01-05T14:30:00+02:00",
    "2030-01-05T14:30+01.5": "2030-01-05T14:30:00+01:00:00.500000",
}


@pytest.mark.parametrize(("text", "expected"), TIMES.items())
def test_stored_time_keeps_its_value(text, expected):
    assert parse_any_form(text).isoformat() == expected
    check_value(Kind.DATE, text)


@pytest.mark.parametrize("clock", ["24:00:00Z", "14:3000", "14:30:60", "14:30+24", "14:30x", ""])
def test_time_that_an_older_member_cannot_read_is_refused(clock):
    with pytest.raises(ValueError):  # noqa: PT011 - the texts are the library's
        check_value(Kind.DATE, f"2030-12-31T{clock}")


def test_flags_accept_a_full_hour_with_a_dot():
    assert parse_iso_time("2030-01-05 14.00") == datetime(2030, 1, 5, 14)  # noqa: DTZ001


@pytest.mark.parametrize("text", ["QUJD", "QUJD=", "QUJD===="])
def test_needless_padding_is_accepted(text):
    assert decode_base64(text) == b"ABC"


@pytest.mark.parametrize("text", ["=", "QUI", "QUI==", "QUJD=QUJD", "QU JD", "QUJé"])
def test_other_mistakes_in_base64_are_refused(text):
    with pytest.raises(ValueError):  # noqa: PT011
        decode_base64(text)
