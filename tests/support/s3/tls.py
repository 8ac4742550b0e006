"""Certificates that tests trust."""

import datetime
import ipaddress
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

_LOOPBACK = x509.IPAddress(ipaddress.ip_address("127.0.0.1"))
_SIGNING = x509.KeyUsage(
    key_cert_sign=True,
    crl_sign=True,
    digital_signature=False,
    content_commitment=False,
    key_encipherment=False,
    data_encipherment=False,
    key_agreement=False,
    encipher_only=False,
    decipher_only=False,
)


def make_certificate(directory: Path, *, days_left: float = 1) -> tuple[Path, Path]:
    """Write a self-signed certificate for 127.0.0.1 and its key, and return their paths."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = _name("127.0.0.1")
    builder = _builder(name, name, key.public_key(), is_authority=True, days_left=days_left)
    builder = builder.add_extension(x509.SubjectAlternativeName([_LOOPBACK]), critical=False)
    return _write(directory, builder.sign(key, hashes.SHA256()), key)


def make_signed_certificate(
    directory: Path, domain: str, *, is_strict: bool = True
) -> tuple[Path, Path, Path]:
    """Return the paths of a new CA certificate, a server certificate signed by it, and its key.

    The server certificate is valid for 127.0.0.1, ``domain`` and ``*.domain``. Some clients reject
    a CA certificate as a server certificate. Without ``is_strict``, both certificates lack the
    extensions that Python's clients require by default.
    """
    authority_key = ec.generate_private_key(ec.SECP256R1())
    authority = _name("SOS tests")
    root = _builder(authority, authority, authority_key.public_key(), is_authority=True)
    key_id = x509.SubjectKeyIdentifier.from_public_key(authority_key.public_key())
    if is_strict:
        root = root.add_extension(key_id, critical=False).add_extension(_SIGNING, critical=True)
    root_path = directory / "authority.pem"
    signed_root = root.sign(authority_key, hashes.SHA256())
    root_path.write_bytes(signed_root.public_bytes(serialization.Encoding.PEM))
    key = ec.generate_private_key(ec.SECP256R1())
    names = [_LOOPBACK, x509.DNSName(domain), x509.DNSName(f"*.{domain}")]
    builder = _builder(_name(domain), authority, key.public_key(), is_authority=False)
    builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=False)
    if is_strict:
        issuer_id = x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(key_id)
        builder = builder.add_extension(issuer_id, critical=False)
    return root_path, *_write(directory, builder.sign(authority_key, hashes.SHA256()), key)


def _name(common: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, common)])


def _builder(
    subject: x509.Name,
    issuer: x509.Name,
    key: ec.EllipticCurvePublicKey,
    *,
    is_authority: bool,
    days_left: float = 1,
) -> x509.CertificateBuilder:
    now = datetime.datetime.now(datetime.UTC)
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - datetime.timedelta(days=1))
        .not_valid_after(now + datetime.timedelta(days=days_left))
        .add_extension(x509.BasicConstraints(ca=is_authority, path_length=None), critical=True)
    )


def _write(
    directory: Path, certificate: x509.Certificate, key: ec.EllipticCurvePrivateKey
) -> tuple[Path, Path]:
    certificate_path, key_path = directory / "cert.pem", directory / "key.pem"
    certificate_path.write_bytes(certificate.public_bytes(serialization.Encoding.PEM))
    key_path.write_bytes(
        key.private_bytes(
            serialization.Encoding.PEM,
            serialization.PrivateFormat.PKCS8,
            serialization.NoEncryption(),
        )
    )
    return certificate_path, key_path
