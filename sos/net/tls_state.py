"""The keys, certificates and settings that a node uses for mutual TLS. Pure."""

from typing import NamedTuple

from msgspec import Struct

from sos.base.text.redaction import repr_without


class Certificates(NamedTuple):
    """The PEM texts that a node needs for mutual TLS."""

    authorities: bytes
    chain: bytes
    key: bytes

    def __repr__(self) -> str:
        return "Certificates(...)"


class TlsState(Struct, frozen=True, kw_only=True):
    """Everything that decides how a node connects. The core sends it to its gateways."""

    # The cluster key in use, followed by another that is trusted during a rotation.
    keys: tuple[bytes, ...]
    is_enabled: bool = True  # False with `--node-tls off`.
    is_required: bool = False  # The cluster refuses plain connections.
    # The operator's certificates, which replace those derived from the keys.
    certificates: Certificates | None = None

    __repr__ = repr_without("keys")
