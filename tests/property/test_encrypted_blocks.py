"""The format of encrypted bodies: any size, any range and any cut round-trip; tampering fails."""

import hashlib
import random
from itertools import cycle

import pytest
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDFExpand
from hypothesis import given, settings
from hypothesis import strategies as st

from sos.base.errors import Corruption
from sos.catalog.schema.model import Encryption, EncryptionMode
from sos.catalog.schema.security.encryption import plain_size, stored_size
from sos.service.encryption.blocks import BodyCipher, Decryptor, Encryptor, stored_range
from sos.service.encryption.key_requests import CustomerKey, check_customer_key
from sos.service.encryption.keys import DataKey

BLOCK, STORED = 65536, 65552
KEY, SALT = bytes(range(32)), b"s" * 16
CIPHER = BodyCipher(KEY, SALT, 7)
sizes = st.builds(
    lambda blocks, rest: max(0, blocks * BLOCK + rest),
    st.integers(0, 4),
    st.integers(-17, 17) | st.integers(0, BLOCK),
)
cuts = st.lists(sizes.filter(bool), max_size=4).map(lambda some: [*some, BLOCK // 2])


def content(size):
    return random.Random(size).randbytes(size)


def pieces(data, lengths):
    at = 0
    for length in cycle(lengths):
        if at >= len(data):
            return
        yield data[at : at + length]
        at += length


def encrypt(plain, lengths=(BLOCK,), cipher=CIPHER, size=None):
    encryptor = Encryptor(cipher, size)
    stored = [encryptor.update(piece) for piece in pieces(plain, lengths)]
    assert all(stored), "a slow client's upload would look idle to the other members"
    return b"".join([*stored, encryptor.finish()])


def expand(key, info):
    return HKDFExpand(SHA256(), 32, info).derive(key)


def as_documented(plain):
    """Encrypt as docs/internals/formats.md describes, without the code under test."""
    aead, blocks = AESGCM(expand(KEY, b"sos body" + SALT)), [*pieces(plain, [BLOCK])]
    return b"".join(
        aead.encrypt(number.to_bytes(12, "big"), block, bytes([0, 7, number == len(blocks) - 1]))
        for number, block in enumerate(blocks)
    )


@settings(deadline=None)
@given(sizes, cuts)
def test_ciphertext_follows_the_manual_however_the_body_arrives(size, lengths):
    stored = encrypt(content(size), lengths)

    assert stored == encrypt(content(size), lengths, size=size) == as_documented(content(size))
    assert (len(stored), plain_size(len(stored))) == (stored_size(size), size)
    if size <= BLOCK:
        assert CIPHER.encrypt_small(content(size)) == stored
        assert CIPHER.decrypt_small(stored, size) == content(size)


@settings(max_examples=200, deadline=None)
@given(st.lists(sizes, min_size=3, max_size=3).map(sorted), cuts)
def test_range_is_decrypted_from_only_its_own_blocks(bounds, lengths):
    start, stop, size = bounds
    first, end = stored_range(size, start, stop)
    decryptor = Decryptor(CIPHER, size, start, stop)

    needed = pieces(encrypt(content(size))[first:end], lengths)

    assert b"".join(map(decryptor.update, needed)) == content(size)[start:stop]
    assert decryptor.is_done
    if start < stop:
        assert -(-(end - first) // STORED) == (stop - 1) // BLOCK - start // BLOCK + 1


PLAIN = content(3 * BLOCK)
A, B, C = pieces(encrypt(PLAIN), [STORED])
TAMPERED = {
    "reordered": B + A + C,
    "repeated": A + A + C,
    "first block dropped": B + C,
    "truncated at a block": A + B,
    "truncated in a block": A + B + C[:-1],
    "extended": A + B + C + C,
    "flipped bit": A + bytes([B[0] ^ 1]) + B[1:] + C,
    "flipped tag": A + B + C[:-1] + bytes([C[-1] ^ 1]),
    "other part": encrypt(PLAIN, cipher=BodyCipher(KEY, SALT, 8)),
    "earlier upload of the part": encrypt(PLAIN, cipher=BodyCipher(KEY, b"t" * 16, 7)),
    "other object": encrypt(PLAIN, cipher=BodyCipher(bytes(32), SALT, 7)),
}


@pytest.mark.parametrize("name", TAMPERED)
def test_tampered_body_fails_even_if_its_recorded_size_matches(name):
    stored = TAMPERED[name]
    size = plain_size(len(stored))
    decryptor, sent = Decryptor(CIPHER, size, 0, size), bytearray()

    def send():
        for piece in pieces(stored, [1000]):
            sent.extend(decryptor.update(piece))

    with pytest.raises(Corruption):
        send()
    assert PLAIN.startswith(sent)


@pytest.mark.parametrize(
    ("stored", "size"), [(b"", 5), (bytes(21), 5), (CIPHER.encrypt_small(b"hello"), 0), (A, BLOCK)]
)
def test_tampered_small_body_fails(stored, size):
    with pytest.raises(Corruption):
        CIPHER.decrypt_small(stored, size)


def test_ciphertext_is_pinned():
    assert CIPHER.encrypt_small(b"hello").hex() == "b6f2a0eec31556457e6b59d0b8387152075fd39a60"
    digest = hashlib.sha256(encrypt(b"x" * (2 * BLOCK + 1))).hexdigest()
    assert digest == "9791097c8140975dcac8098da12660048115045133b8d0ae88f76b89ccbd7c80"


def test_customer_key_wraps_and_hashes_as_documented():
    secret, md5 = b"c" * 32, b"m" * 16
    wrapped = AESGCM(expand(secret, b"sos data key" + SALT)).encrypt(bytes(12), KEY, None)
    stored = Encryption(EncryptionMode.SSE_C, "", wrapped, SALT)

    key = DataKey(check_customer_key(stored, CustomerKey(secret)), stored, CustomerKey(secret))

    assert key.secret == KEY
    assert key.stored_md5(md5) == expand(secret, b"sos etag" + md5)[:16]
    assert repr(secret) not in repr(key)
    assert repr(KEY) not in repr(key)
