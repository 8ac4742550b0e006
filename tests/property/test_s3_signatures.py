"""Requests signed by botocore verify, and modified requests do not.

Run with ``SOS_SIGNATURES=100000`` before a release.
"""

import os
import random
import string
from copy import replace
from typing import Final
from urllib.parse import quote

import pytest

from sos.s3.auth.sigv4 import Claim, parse_authorization, verify
from sos.s3.errors import S3Error
from sos.s3.http.head import RequestHead
from sos.shared.signing_keys import SigningKeys
from tests.support.s3.requests import ACCESS_KEY, HOST, REGION, SECRET_KEY, now_ms, sign
from tests.support.seeds import seed_of

COUNT: Final = int(os.environ.get("SOS_SIGNATURES", "1000"))
SEED: Final = int(os.environ.get("SOS_SIGNATURES_SEED", seed_of(1)))
_TEXTS: Final = (
    *("a", "B", "0", "-", "_", ".", "~", "/", "//", "../", "./", " ", "+", "%", "%2F", "&"),
    *("=", ";", ":", "@", "$", ",", "!", "'", "(", ")", "*", "[", "]", "|", '"', "\\", "^", "`"),
    *("{", "}", "<"),
    *("ä", "é", "e\u0301", "✓", "日本", "🙂", "\x01", "\x7f", "\u00a0"),
)  # fmt: skip
_VALUE: Final = string.ascii_letters + string.digits + "  \t,;:=\"'()/+-_.~%"
_METHODS: Final = ("GET", "PUT", "DELETE", "HEAD", "POST")


def _text(rng: random.Random, count_max: int) -> str:
    return "".join(rng.choices(_TEXTS, k=rng.randint(0, count_max)))


def _query(rng: random.Random) -> str:
    pairs = []
    for _ in range(rng.choice((0, 0, 1, 2, 5))):
        name = quote(_text(rng, 3), safe="-_.~") or "x"
        sign_of_value = rng.choice(("=", "=", ""))
        value = quote(_text(rng, 4), safe="-_.~") if sign_of_value else ""
        pairs.append(name + sign_of_value + value)
    return "&".join(pairs)


def _request(rng: random.Random) -> RequestHead:
    """Generate a request as botocore sends it, with unusual keys, parameters and header values."""
    path = "/bucket/" + quote(_text(rng, 8), safe="/~-_.")
    query = _query(rng)
    headers = {
        f"x-amz-meta-{rng.choice(string.ascii_letters)}{number}": "".join(
            rng.choices(_VALUE, k=rng.randint(0, 12))
        )
        for number in range(rng.randrange(4))
    }
    url = f"http://{HOST}{path}" + (f"?{query}" if query else "")
    expires = rng.choice((None, None, 600))
    return sign(rng.choice(_METHODS), url, headers, expires=expires)


def _authenticate(head: RequestHead) -> str:
    claim = parse_authorization(head, region=REGION, now_ms=now_ms())
    assert isinstance(claim, Claim)
    return verify(claim, SECRET_KEY, head, SigningKeys()).access_key


@pytest.mark.timeout(1800)
def test_botocore_signatures_verify() -> None:
    """Each generated request verifies, and fails after its path or method is changed."""
    rng = random.Random(SEED)
    for number in range(COUNT):
        head = _request(rng)
        assert _authenticate(head) == ACCESS_KEY, (number, head)
        other = replace(head, path=head.path + "x") if number % 2 else replace(head, method="PATCH")
        with pytest.raises(S3Error):
            _authenticate(other)
