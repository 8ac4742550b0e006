"""The TLS context with which SOS verifies other programs' servers."""

import errno
import ssl
from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from sos.host.filesystem.user_files import clean_pem, read_file

_added_authorities: Final[set[str]] = set()


def add_authorities(pems: Iterable[str]) -> None:
    """Make this process trust these certificates like the system's, in every later context."""
    _added_authorities.update(pems)


def verifying_context(ca_path: str | None = None) -> ssl.SSLContext:
    """A context that trusts the certificates in ``ca_path``, or else those of the system.

    Raises: OSError.
    """
    if ca_path is not None:
        return _lenient(_trusting(ca_path))
    context = ssl.create_default_context()
    for pem in _added_authorities:
        context.load_verify_locations(cadata=pem)
    return _lenient(context)


def context_trusting(ca_pem: str) -> ssl.SSLContext:
    """Like ``verifying_context``, for certificates that are given as text.

    Empty text selects the certificates of the system.

    Raises: ssl.SSLError, ValueError.
    """
    if not ca_pem:
        return verifying_context()
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(cadata=clean_pem(ca_pem.encode()).decode("ascii", "ignore"))
    return _lenient(context)


def _lenient(context: ssl.SSLContext) -> ssl.SSLContext:
    # Python sets this flag, which rejects the CA that a plain `openssl req -x509` makes.
    # The chain, the validity period and the host name are verified without it.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return context


def _trusting(ca_path: str) -> ssl.SSLContext:
    content = b""
    with suppress(ValueError):  # ``cafile`` also reads a large bundle.
        content = read_file(ca_path)
    try:
        text = clean_pem(content).decode("ascii", "ignore")
    except ValueError as error:
        raise OSError(errno.EINVAL, str(error)) from error
    with suppress(ValueError, ssl.SSLError):
        if text:  # An empty ``cadata`` would select the system's certificates.
            return ssl.create_default_context(cadata=text)
    # ``cafile`` accepts more kinds of PEM, and otherwise reports the error.
    return ssl.create_default_context(cafile=ca_path)
