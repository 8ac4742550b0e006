"""The messages about TLS that cores exchange. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import msgspec

from sos.base.packing import pack
from sos.cluster.messages import AppKind, InvalidMessage, known_fields
from sos.cluster.node_tls.key_state import ClusterKey


class TlsReport(msgspec.Struct, frozen=True, kw_only=True):
    """A node's durable TLS state, which it sends to its peers twice a second."""

    is_enabled: bool
    trusted_rotation: int  # The rotation of the newest key that the node trusts.
    used_rotation: int  # The rotation of the key that it presents.
    trusts_old_key: bool
    are_settings_outdated: bool


def encode_tls_report(report: TlsReport) -> bytes:
    return pack([int(AppKind.TLS_REPORT), msgspec.to_builtins(report)])


def decode_tls_report(fields: Sequence[Any]) -> TlsReport:
    """Decode a TLS_REPORT message. Raises: InvalidMessage."""
    try:
        return msgspec.convert(fields[0], TlsReport)
    except msgspec.ValidationError as error:
        raise InvalidMessage(f"invalid TlsReport: {error}") from error


def encode_cluster_key(key: ClusterKey) -> bytes:
    """Encode the key of a rotation. Send it only while plain connections are refused."""
    return pack([int(AppKind.CLUSTER_KEY), key.text, key.rotation])


def decode_cluster_key(fields: Sequence[Any]) -> ClusterKey:
    """Decode a CLUSTER_KEY message. Raises: InvalidMessage."""
    return ClusterKey(*known_fields(fields, (str, int), "cluster key"))
