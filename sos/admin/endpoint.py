"""How a client reaches an admin port: the scheme, the trusted certificates and the credentials."""

import ssl
from collections.abc import Callable, Mapping
from typing import Final

from sos.host.filesystem.user_files import clean_pem, read_file
from sos.net.address import Address
from sos.net.trust import verifying_context

KEY_VARIABLES: Final = "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
# OpenSSL's X509_V_ERR_* codes.
_NOT_YET_VALID: Final = 9
_EXPIRED: Final = 10
_WRONG_NAME: Final = (62, 64)  # a host name, an IP address
_NOT_TLS: Final = ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE", "PACKET_LENGTH_TOO_LONG")


class AdminEndpoint(Address, frozen=True, kw_only=True):
    """The address of an admin port, with what a client needs to use it.

    Clients also accept a bare ``Address``, which means plain HTTP without credentials. ``token``
    and ``secrets`` are used only if a node asks for a credential on a public route.
    """

    tls: ssl.SSLContext | None = None
    token: str = ""
    secrets: tuple[str, ...] = ()  # a root secret or a cluster key
    # For a secret that is not root's, the headers that name its access key.
    signers: Mapping[str, dict[str, str]] = {}
    signer_origin: str = KEY_VARIABLES  # for messages
    is_profile_flag: bool = False  # for messages
    # Returns one more secret to try after ``secrets``, or raises StartRefused. That secret may be
    # temporary, so its current value also replaces any secret of ``signers`` in a request.
    last_secret: Callable[[], str] | None = None
    # Clients call this with their method and timeout before they connect. It raises AdminRefused if
    # the wrong cluster answers, and AdminUnreachable if none does.
    check: Callable[[str, float], None] | None = None
    advice: str = ""  # What to do if nothing answers.

    def __repr__(self) -> str:
        return f"AdminEndpoint({self.url})"

    def __eq__(self, other: object) -> bool:
        return isinstance(other, AdminEndpoint) and self._identity() == other._identity()

    def __hash__(self) -> int:
        return hash(self._identity())

    def _identity(self) -> tuple[object, ...]:
        """The address and the credentials, without the callbacks and the texts for messages."""
        return self.host, self.port, self.tls, self.token, self.secrets

    @classmethod
    def of(cls, address: Address) -> AdminEndpoint:
        if isinstance(address, AdminEndpoint):
            return address
        return cls(host=address.host, port=address.port)

    def renewed(self, secret: str) -> str:
        """Return ``secret``, or its successor if it has been renewed. Raises: StartRefused."""
        return self.last_secret() if self.last_secret and secret in self.signers else secret

    @property
    def authority(self) -> str:
        """HOST:PORT, without a scheme."""
        return Address.__str__(self)

    @property
    def url(self) -> str:
        return f"{'http' if self.tls is None else 'https'}://{self.authority}"

    def __str__(self) -> str:
        """The value of ``--admin`` for this endpoint."""
        return self.authority if self.tls is None else self.url

    def describe_tls_error(self, error: ssl.SSLError) -> str:
        """The cause of a failed handshake and the next step, without text from the server."""
        if not isinstance(error, ssl.SSLCertVerificationError):
            if error.reason in _NOT_TLS:
                return f"{self.authority} does not use HTTPS: give --admin http://{self.authority}"
            return f"TLS with {self} failed: {(error.reason or 'closed').replace('_', ' ').lower()}"
        if error.verify_code == _EXPIRED:
            problem = "has expired: replace the node's --admin-tls-cert, which needs no restart"
        elif error.verify_code == _NOT_YET_VALID:
            problem = "is not valid yet: check the clock of this machine"
        elif error.verify_code in _WRONG_NAME:
            problem = f"is not valid for {self.host}: give --admin a host that it names"
        else:
            problem = (
                f"is not trusted ({error.verify_message}): give the certificate of its issuer "
                "with --admin-ca FILE or SOS_ADMIN_CA"
            )
        return f"the certificate of {self} {problem}"


def client_context(ca_path: str | None) -> ssl.SSLContext:
    """A context that trusts the certificates in ``ca_path``, or else those of the system.

    Raises: ValueError that names the cause.
    """
    if ca_path is None:
        return verifying_context()
    return _trusting(clean_pem(read_file(ca_path)))


def pinned_context(certificate_path: str) -> ssl.SSLContext:
    """A context that trusts a server's own certificate under any host name, but not its issuers.

    Raises: ValueError that names the cause.
    """
    first, end, _ = clean_pem(read_file(certificate_path)).partition(b"-----END CERTIFICATE-----")
    context = _trusting(first + end)
    context.check_hostname = False
    return context


def _trusting(pem: bytes) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    # The file may hold an intermediate CA, or the node's own certificate.
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    try:
        context.load_verify_locations(cadata=pem.decode("ascii", errors="ignore"))
    except (ssl.SSLError, ValueError) as error:
        raise ValueError("the file contains no PEM certificate") from error
    return context
