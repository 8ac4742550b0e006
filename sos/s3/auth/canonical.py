"""Builds the canonical request, which is the text that a SigV4 signature covers. Pure.

The first candidate uses the request exactly as it was sent. Further candidates cover the cases in
which clients are known to sign something other than what they send. Source: IAM User Guide, "Create
a signed AWS API request".
"""

import re
from collections.abc import Callable, Iterator
from copy import replace
from itertools import product
from typing import Final
from urllib.parse import quote, unquote_to_bytes

from sos.s3.http.head import RequestHead
from sos.s3.http.parser import decode_value, raw_headers

_ODD_IN_PATH: Final = re.compile(r"[^A-Za-z0-9\-._~/]")
_BLANKS: Final = re.compile(r"[ \t]{2,}|\t")
_JAVASCRIPT_SPACES: Final = re.compile(r"[^\S\x85]+")
# Each reduces the white space in a header's value as some signers do.
_REDUCTIONS: Final[tuple[Callable[[str], str], ...]] = (
    lambda text: _BLANKS.sub(" ", text),  # awscrt
    lambda text: _BLANKS.sub(" ", text).strip(),  # the AWS SDK for Go
    # botocore and minio-go. Their spaces differ only in control characters, which no header holds.
    lambda text: " ".join(text.split()),
    lambda text: _JAVASCRIPT_SPACES.sub(" ", text).strip(" "),
)


def canonical_request(head: RequestHead, signed_headers: tuple[str, ...], payload: str) -> bytes:
    """Return the canonical request of ``head`` as it was received.

    ``signed_headers`` are sorted and in lower case. ``payload`` is the value of
    ``x-amz-content-sha256``.
    """
    query = _join_query(sorted(_encoded_query(head))) if head.query else ""
    lines = _canonical_headers(head, signed_headers)
    return _join(head, head.path, query, lines, signed_headers, payload)


def canonical_requests(
    head: RequestHead, signed_headers: tuple[str, ...], payload: str
) -> Iterator[bytes]:
    """Yield each canonical request that the client may have signed, ``canonical_request`` first."""
    paths = [_as_text(path) for path in canonical_paths(head)]
    texts = {_canonical_headers(head, signed_headers): None}  # an ordered set
    if not "".join(head.header_lines).isascii():
        texts |= dict.fromkeys(_non_ascii_candidates(head, signed_headers))
    for query in _query_candidates(head):
        for lines in texts:
            for path in paths:
                yield _join(head, path, query, lines, signed_headers, payload)


def _join(
    head: RequestHead,
    path: str,
    query: str,
    lines: str,
    signed_headers: tuple[str, ...],
    payload: str,
) -> bytes:
    text = f"{head.method}\n{path}\n{query}\n{lines}\n{';'.join(signed_headers)}\n{payload}"
    return text.encode("utf-8", "surrogateescape")


def _as_text(raw: bytes) -> str:
    """Decode any bytes so that ``_join`` restores them."""
    return raw.decode("utf-8", "surrogateescape")


def _as_latin_1(raw: bytes) -> str:
    return raw.decode("latin-1")


def canonical_paths(head: RequestHead) -> list[bytes]:
    """Return the path as sent, and re-encoded if that differs.

    Clients disagree on what to escape.
    """
    path = head.path.encode("utf-8", "surrogateescape")
    if _ODD_IN_PATH.search(head.path):
        encoded = quote(unquote_to_bytes(path), safe="/-._~").encode()
        if encoded != path:
            return [path, encoded]
    return [path]


def with_removed_headers(
    head: RequestHead, signed_headers: tuple[str, ...], *, minio_compat: bool
) -> Iterator[RequestHead]:
    """The heads that the client may have signed before a proxy removed hop-by-hop headers.

    Each of these headers has one possible value, and neither affects what is stored.
    """
    removed = set(signed_headers) - head.headers.keys()
    base = {}
    if minio_compat and "transfer-encoding" in removed:
        base["transfer-encoding"] = "chunked"
    choices = [base] if base else []
    if "expect" in removed:
        choices += [base | {"expect": value} for value in ("100-continue", "100-Continue")]
    for restored in choices:
        lines = head.header_lines + [f"{name}:{value}" for name, value in restored.items()]
        yield replace(head, headers=head.headers | restored, header_lines=lines)


def _query_candidates(head: RequestHead) -> Iterator[str]:
    """Yield the query sorted by name and then value, and sorted by name only if that differs.

    MinIO's Go client signs the values of a repeated parameter in the order in which it sends them.
    """
    pairs = _encoded_query(head)
    by_value = sorted(pairs)
    by_name = sorted(pairs, key=lambda pair: pair[0])
    yield _join_query(by_value)
    if by_name != by_value:
        yield _join_query(by_name)


def _encoded_query(head: RequestHead) -> list[tuple[str, str]]:
    """Return all parameters except the signature, re-encoded."""
    return [
        (_encode(name), _encode(value)) for name, value in head.query if name != "X-Amz-Signature"
    ]


def _join_query(pairs: list[tuple[str, str]]) -> str:
    return "&".join([f"{name}={value}" for name, value in pairs])


def _encode(text: str) -> str:
    if _ODD_IN_PATH.search(text) is None and "/" not in text:
        return text
    return quote(text, safe="-._~")


def _canonical_headers(head: RequestHead, signed_headers: tuple[str, ...]) -> str:
    """Return the ``name:value`` lines, with each run of blanks reduced to one space."""
    headers = head.headers
    text = ""
    for name in signed_headers:
        text += f"{name}:{headers.get(name, '')}\n"
    return _BLANKS.sub(" ", text) if "  " in text or "\t" in text else text


def _non_ascii_candidates(head: RequestHead, signed_headers: tuple[str, ...]) -> Iterator[str]:
    """Yield the ``name:value`` lines in each way in which signers treat text outside ASCII."""
    raw: dict[str, list[bytes]] = {name: [] for name in signed_headers}
    for name, value in raw_headers(head.header_lines):
        if name in raw:
            raw[name].append(value)
    # The client may have signed the text, the bytes as sent, or the UTF-8 of their Latin-1 reading.
    for decode, reduce in product((decode_value, _as_text, _as_latin_1), _REDUCTIONS):
        yield "".join(
            f"{name}:{','.join(reduce(decode(value)) for value in values)}\n"
            for name, values in raw.items()
        )
