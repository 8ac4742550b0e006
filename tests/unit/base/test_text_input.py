"""Text is UTF-8, with or without a byte order mark, and other bytes are refused."""

import pytest

from sos.base.text.text_input import decode_text

TEXT = 'name = "gr\u00fcn \U0001f600"\nnext = 1\n'


def test_mark_and_line_ends_do_not_change_the_text():
    for mark in ("", "\ufeff", "\ufeff\ufeff"):
        for line_end in ("\n", "\r\n", "\r"):
            assert decode_text((mark + TEXT.replace("\n", line_end)).encode()) == TEXT


@pytest.mark.parametrize("encoding", ["utf-16-le", "utf-16-be", "utf-32-le", "utf-32-be"])
@pytest.mark.parametrize("mark", ["", "\ufeff"])
def test_other_unicode_encodings_are_refused(mark, encoding):
    with pytest.raises(ValueError, match=r"UTF-16.* save the file as UTF-8"):
        decode_text(f"{mark}key\n".encode(encoding))


def test_empty_input_is_empty_text():
    assert decode_text(b"") == decode_text(b"\xef\xbb\xbf") == ""


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (b"a\r\nsecret\xfc", "line 2 is not valid UTF-8"),
        (b"\xef\xbb\xbfsecret\n\n\xfc", "line 3 is not valid UTF-8"),
        (b"a\n\nsecret\0", "line 3 has a NUL"),
    ],
)
def test_error_names_the_line_and_does_not_quote_it(data, message):
    with pytest.raises(ValueError, match=message) as caught:
        decode_text(data)
    assert "secret" not in str(caught.value)
