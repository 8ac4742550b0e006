"""Loads a certificate and its key from memory.

OpenSSL takes them only from a path, and a readable key must not reach a disk.
"""

import re
import secrets
import ssl
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Final

from sos.base.crypto.cipher import encrypt_private_key

if sys.platform == "linux":
    from sos.host.memory.memory_file import new_memory_file

_CERTIFICATE: Final = re.compile(rb"-----BEGIN [\w ]*CERTIFICATE-----[^-]*-----END [\w ]+-----")


def load_key_pair(
    context: ssl.SSLContext, chain: bytes, key: bytes, password: Callable[[], str]
) -> None:
    """Like ``load_cert_chain``, for PEM text. Raises: OSError, ValueError."""
    if sys.platform != "linux":
        load_through_disk(context, chain, key, password)
    else:
        with (
            open(new_memory_file("sos-pem"), "wb", 0) as chain_file,
            open(new_memory_file("sos-pem"), "wb", 0) as key_file,
        ):
            chain_file.write(chain)
            key_file.write(key)
            context.load_cert_chain(
                f"/proc/self/fd/{chain_file.fileno()}",
                f"/proc/self/fd/{key_file.fileno()}",
                password,
            )


def load_through_disk(
    context: ssl.SSLContext, chain: bytes, key: bytes, password: Callable[[], str]
) -> None:
    """Use a temporary file, in which the key has a password that exists only in memory."""
    secret = secrets.token_hex().encode()
    certificates = _CERTIFICATE.findall(chain)  # The chain's file may also contain the key.
    with tempfile.TemporaryDirectory(prefix="sos-", ignore_cleanup_errors=True) as directory:
        path = Path(directory, "pair.pem")
        path.write_bytes(b"\n".join([*certificates, encrypt_private_key(key, password, secret)]))
        context.load_cert_chain(path, password=secret)
