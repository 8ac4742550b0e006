"""The certificate authority and the server certificate of ``--https``.

Clients trust the authority, so the server certificate can be renewed and can gain names without
them. Name constraints (RFC 5280 4.2.1.10) keep a stolen authority from signing for other sites.
The keys are P-256, because browsers do not accept Ed25519.
"""

from collections.abc import Sequence
from contextlib import suppress
from datetime import datetime, timedelta
from ipaddress import ip_address, ip_network
from typing import Final, NamedTuple

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256

_AUTHORITY_LIFETIME: Final = timedelta(days=20 * 365)
_SERVER_LIFETIME: Final = timedelta(days=365)
_RENEW_WITHIN: Final = timedelta(days=90)
_CLOCK_SKEW: Final = timedelta(days=1)
# An authority may sign for its first hosts, and for these, which do not exist on the internet.
_PRIVATE_HOSTS: Final = (
    *("localhost", "local", "internal", "home.arpa", "test"),
    *("127.0.0.0/8", "10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10"),
    *("::1", "fc00::/7"),
)
_PEM: Final = serialization.Encoding.PEM


class CertifiedKey(NamedTuple):
    """A certificate and its key. They share a file, so that one rename replaces both."""

    certificate: x509.Certificate
    key: ec.EllipticCurvePrivateKey

    @classmethod
    def parse(cls, pem: bytes, path: str) -> CertifiedKey:
        """Parse a certificate and its matching EC key. Raises: ValueError that names ``path``."""
        with suppress(ValueError, TypeError, UnsupportedAlgorithm, x509.InvalidVersion):
            certificate = x509.load_pem_x509_certificate(pem)
            key = serialization.load_pem_private_key(pem, None)
            is_pair = key.public_key() == certificate.public_key()
            if is_pair and isinstance(key, ec.EllipticCurvePrivateKey):
                return cls(certificate, key)
        raise ValueError(f"{path} is damaged")

    def public_pem(self) -> bytes:
        return self.certificate.public_bytes(_PEM)

    def secret_pem(self) -> bytes:
        key = self.key.private_bytes(
            _PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        )
        return self.public_pem() + key

    def is_valid(self, begin: datetime, end: datetime) -> bool:
        certificate = self.certificate
        return certificate.not_valid_before_utc <= begin and end < certificate.not_valid_after_utc

    def may_sign(self, host: str) -> bool:
        """Clients refuse a whole certificate if one of its names is outside the constraints."""
        return all(
            any(_is_within(host, subtree) for subtree in extension.value.permitted_subtrees or ())
            for extension in self.certificate.extensions
            if isinstance(extension.value, x509.NameConstraints)
        )

    def is_current(self, authority: CertifiedKey, hosts: Sequence[str], now: datetime) -> bool:
        """Whether ``authority`` has issued this for ``hosts``, and no renewal is due."""
        try:
            self.certificate.verify_directly_issued_by(authority.certificate)
        except ValueError, InvalidSignature:
            return False
        names = x509.SubjectAlternativeName(map(_general_name, hosts))
        has_names = any(extension.value == names for extension in self.certificate.extensions)
        return has_names and self.is_valid(now, now + _RENEW_WITHIN)

    def issue(self, hosts: Sequence[str], now: datetime) -> CertifiedKey:
        """Return a server certificate that this authority has signed."""
        issuer, issuer_key = self
        names = x509.SubjectAlternativeName(map(_general_name, hosts))
        key = ec.generate_private_key(ec.SECP256R1())
        issuer_id = x509.AuthorityKeyIdentifier.from_issuer_public_key(issuer_key.public_key())
        builder = (
            _builder(_name("SOS node"), key, now, is_authority=False)
            .issuer_name(issuer.subject)
            .add_extension(names, critical=False)
            .add_extension(issuer_id, critical=False)
        )
        return CertifiedKey(builder.sign(issuer_key, SHA256()), key)


def fingerprint(pem: bytes) -> str:
    """The SHA-256 of a certificate, as `openssl x509 -fingerprint` prints it; "" if invalid."""
    try:
        return x509.load_pem_x509_certificate(pem).fingerprint(SHA256()).hex(":").upper()
    except ValueError, x509.InvalidVersion:
        return ""


def new_authority(now: datetime, hosts: Sequence[str]) -> CertifiedKey:
    key = ec.generate_private_key(ec.SECP256R1())
    # Clients find an issuer by name, and may trust the authorities of several nodes.
    key_id = x509.SubjectKeyIdentifier.from_public_key(key.public_key()).digest
    name = _name(f"SOS authority {key_id[:6].hex()}")
    subtrees = dict.fromkeys(map(_subtree, (*_PRIVATE_HOSTS, *hosts)))
    builder = (
        _builder(name, key, now, is_authority=True)
        .issuer_name(name)
        .add_extension(x509.NameConstraints(subtrees, None), critical=True)
    )
    return CertifiedKey(builder.sign(key, SHA256()), key)


def _builder(
    subject: x509.Name, key: ec.EllipticCurvePrivateKey, now: datetime, *, is_authority: bool
) -> x509.CertificateBuilder:
    """Start a certificate with the extensions that strict verifiers require (RFC 5280 4.2)."""
    usage = x509.KeyUsage(
        digital_signature=not is_authority,
        key_cert_sign=is_authority,
        crl_sign=is_authority,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )
    constraints = x509.BasicConstraints(ca=is_authority, path_length=0 if is_authority else None)
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - _CLOCK_SKEW)
        .not_valid_after(now + (_AUTHORITY_LIFETIME if is_authority else _SERVER_LIFETIME))
        .add_extension(constraints, critical=True)
        .add_extension(usage, critical=True)
        .add_extension(x509.ExtendedKeyUsage([x509.OID_SERVER_AUTH]), critical=False)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    )


def _name(common_name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, common_name)])


def _general_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ip_address(host))
    except ValueError:
        return x509.DNSName(host)


def _subtree(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ip_network(host))
    except ValueError:
        return x509.DNSName(host.removeprefix("*."))


def _is_within(host: str, subtree: x509.GeneralName) -> bool:
    name = _general_name(host)
    if isinstance(name, x509.DNSName):
        return isinstance(subtree, x509.DNSName) and f".{host}".endswith(f".{subtree.value}")
    return isinstance(subtree, x509.IPAddress) and ip_address(host) in ip_network(subtree.value)
