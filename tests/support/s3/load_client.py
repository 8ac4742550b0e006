"""The signed client of tests and benches: the product's own (``sos/tools/prove/client.py``), independent of the server's code."""

from sos.tools.prove.client import (
    EMPTY_SHA256,
    UNSIGNED,
    Answer,
    Connection,
    ConnectionLost,
    Credentials,
    encode_key,
    signed_head,
)

__all__ = [
    "EMPTY_SHA256",
    "UNSIGNED",
    "Answer",
    "Connection",
    "ConnectionLost",
    "Credentials",
    "encode_key",
    "signed_head",
]
