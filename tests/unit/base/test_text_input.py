"""Text gives the same result however it was saved."""

import pytest

from sos.base.text.text_input import decode_text

TEXT = 'name = "gr\u00fcn \U0001f600"\nnext = 1\n'


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be", "utf-32-le", "utf-32-be"])
def test_encoding_mark_and_line_ends_do_not_change_the_text(encoding):
    for mark in ("", "\ufeff", "\ufeff\ufeff"):
        for line_end in ("\n", "\r\n", "\r"):
            assert decode_text((mark + TEXT.replace("\n", line_end)).encode(encoding)) == TEXT


def test_empty_input_is_empty_text():
    assert decode_text(b"") == decode_text(b"\xff\xfe") == ""


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (b"a\r\nsecret\xfc", "line 2 is not valid UTF-8"),
        ("secret".encode("utf-16") + b"\n", "line 1 is not valid UTF-16"),
        (b"a\n\nsecret\0", "line 3 has a NUL"),
    ],
)
def test_error_names_the_line_and_does_not_quote_it(data, message):
    with pytest.raises(ValueError, match=message) as caught:
        decode_text(data)
    assert "secret" not in str(caught.value)
