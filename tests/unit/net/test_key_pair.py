"""Tests loading a key on systems that have no files in memory."""

import ssl

import pytest

from sos.base.crypto.cipher import encrypt_private_key
from sos.net.key_pair import load_through_disk
from tests.support.s3.tls import make_certificate


class RecordingContext(ssl.SSLContext):
    def load_cert_chain(self, path, password):
        self.path, self.content = path, path.read_bytes()
        super().load_cert_chain(path, password=password)


def test_readable_key_never_reaches_the_disk(tmp_path):
    both = b"".join(path.read_bytes() for path in make_certificate(tmp_path))
    context = RecordingContext(ssl.PROTOCOL_TLS_SERVER)

    load_through_disk(context, both, both, pytest.fail)

    assert context.content.count(b"PRIVATE KEY") == context.content.count(b"ENCRYPTED PRIVATE") == 2
    assert not context.path.parent.exists()


def test_encrypted_key_needs_its_password(tmp_path):
    chain, key = (path.read_bytes() for path in make_certificate(tmp_path))
    key = encrypt_private_key(key, pytest.fail, b"right")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)

    load_through_disk(context, chain, key, lambda: "right")
    with pytest.raises(ValueError, match="not a PEM private key"):
        load_through_disk(context, chain, key, lambda: "wrong")
