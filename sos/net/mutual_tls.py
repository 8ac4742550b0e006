"""Builds and checks the contexts for mutual TLS 1.3 between nodes."""

import ssl
from contextlib import suppress

from sos.host.filesystem.user_files import clean_pem, read_file
from sos.net.key_pair import load_key_pair
from sos.net.tls_state import Certificates


def mutual_context(certificates: Certificates, *, is_server: bool) -> ssl.SSLContext:
    """Return a context that admits only peers with a certificate from one of the authorities.

    Host names are not checked, because peers identify themselves after the TLS handshake.

    Raises: OSError, which includes ssl.SSLError, and ValueError.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if is_server else ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False
    context.verify_mode = ssl.CERT_REQUIRED
    # An intermediate authority may be the trust anchor, so that its siblings are not trusted.
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    if is_server:
        context.num_tickets = 0  # A resumed session would skip the certificate check.
    context.load_verify_locations(cadata=certificates.authorities.decode("ascii", "ignore"))
    load_key_pair(context, certificates.chain, certificates.key, _no_password)
    return context


def read_certificates(authorities_path: str, chain_path: str, key_path: str) -> Certificates:
    """Read the operator's files. Raises: ValueError that names the flag and the cause."""
    return Certificates(
        _read_pem("--node-tls-ca", authorities_path, b"CERTIFICATE"),
        _read_pem("--node-tls-cert", chain_path, b"CERTIFICATE"),
        _read_pem("--node-tls-key", key_path, b"PRIVATE KEY"),
    )


def check_certificates(certificates: Certificates) -> None:
    """Check that two nodes with these certificates would admit each other now.

    Raises: ValueError that names the flags and the cause.
    """
    try:
        client = mutual_context(certificates, is_server=False)
        server = mutual_context(certificates, is_server=True)
    except (OSError, ValueError) as error:
        raise ValueError(
            f"cannot use --node-tls-cert with --node-tls-key and --node-tls-ca: {_reason(error)}"
        ) from error
    try:
        _shake_hands(client, server)
    except ssl.SSLError as error:
        raise ValueError(
            f"peers would refuse --node-tls-cert: {_reason(error)}; it must be valid now, be "
            "issued by --node-tls-ca, and allow both server and client authentication"
        ) from error


def _read_pem(flag: str, path: str, label: bytes) -> bytes:
    try:
        content = clean_pem(read_file(path))
    except ValueError as error:
        raise ValueError(f"{flag} {path}: cannot be read: {error}") from error
    if label + b"-----" not in content:
        raise ValueError(f"{flag} {path}: the file holds no PEM {label.decode().lower()}")
    return content


def _shake_hands(client: ssl.SSLContext, server: ssl.SSLContext) -> None:
    """Run a handshake in memory. Raises: ssl.SSLError."""
    to_client = ssl.MemoryBIO()
    to_server = ssl.MemoryBIO()
    ends = (
        client.wrap_bio(to_client, to_server),
        server.wrap_bio(to_server, to_client, server_side=True),
    )
    for end in ends * 3:  # TLS 1.3 needs at most three flights from the client.
        with suppress(ssl.SSLWantReadError):
            end.do_handshake()


def _no_password() -> str:
    """Reject an encrypted key. Otherwise OpenSSL would prompt for a password."""
    raise ValueError("the key is encrypted: store it without a password")


def _reason(error: OSError | ValueError) -> str:
    if isinstance(error, ssl.SSLCertVerificationError):
        return error.verify_message
    if isinstance(error, ssl.SSLError):
        return (error.reason or "invalid PEM").replace("_", " ").lower()
    return str(error)
