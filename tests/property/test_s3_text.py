"""Names survive round trips through paths, XML, URL encoding, tokens and metadata."""

from contextlib import suppress
from urllib.parse import quote, unquote_plus

from hypothesis import given
from hypothesis import strategies as st
from lxml import etree

from sos.s3.documents.listing import open_token, seal_token
from sos.s3.documents.listing_xml import encode_url
from sos.s3.errors import S3Error
from sos.s3.http.parser import WireError
from sos.s3.protocol.metadata import encode_words, normalise_value
from sos.s3.protocol.xml import parse_delete
from sos.s3.routing.target import parse_target
from sos.s3.settings import S3Settings
from sos.shared.xml_text import escape
from tests.support.s3.requests import sent_head

TEXT = st.text(st.characters(exclude_categories=["Cs"]), min_size=1, max_size=60)
XML_TEXT = st.text(  # characters that XML 1.0 allows
    st.characters(exclude_categories=["Cs", "Cc"], include_characters="\t\n\r"),
    min_size=1,
    max_size=60,
).filter(lambda text: not {"\ufffe", "\uffff"} & set(text))


@given(key=TEXT)
def test_keys_come_back_as_sent(key: str) -> None:
    """Any key that a client encodes is the key that the catalog sees."""
    for safe in ("", "/", "/!'()*~+=&"):
        head = sent_head("GET", f"/bucket/{quote(key, safe=safe)}", [])
        target = parse_target(head, S3Settings())
        assert (target.bucket, target.key) == ("bucket", key)


HEAD_BYTES = st.lists(  # mostly bytes that HTTP allows, and some that it forbids
    st.one_of(st.integers(33, 126), st.integers(128, 255), st.integers(0, 255)), max_size=60
).map(bytes)


@given(target=HEAD_BYTES, value=HEAD_BYTES)
def test_hostile_heads(target: bytes, value: bytes) -> None:
    """Arbitrary bytes give a target, an S3 error or an HTTP error."""
    with suppress(S3Error, WireError):
        head = sent_head("GET", b"/" + target, [(b"host", value), (b"x", value)])
        parse_target(head, S3Settings(domains=("d.example",)))


@given(text=XML_TEXT)
def test_escaped_text_is_read_back(text: str) -> None:
    """An XML parser reads the same text; CR is not turned into LF."""
    assert etree.fromstring(f"<a>{escape(text)}</a>".encode()).text == text
    body = f"<Delete><Object><Key>{escape(text)}</Key></Object></Delete>"
    assert parse_delete(body.encode()).entries[0].key == text


@given(text=TEXT)
def test_url_encoding_is_reversible_and_safe(text: str) -> None:
    """``encoding-type=url`` decodes by the rules that SDKs use, and needs no escaping."""
    encoded = encode_url(text)
    assert unquote_plus(encoded) == text
    assert escape(encoded) == encoded


@given(text=TEXT, secret=st.binary(min_size=32, max_size=32))
def test_tokens_are_reversible(text: str, secret: bytes) -> None:
    """A continuation token decodes to its position on any node with the secret."""
    assert open_token(secret, seal_token(secret, text)).after == text


@given(text=TEXT)
def test_metadata_words_are_stable(text: str) -> None:
    """A value that was returned as RFC 2047 words is unchanged when it is stored again."""
    words = encode_words(text)
    assert words.isascii()
    if not text.isascii():
        assert normalise_value(words) == words
