"""Re-exports the signing client of ``sos prove`` for tests and benchmarks.

That client shares no code with the server.
"""

from sos.tools.checkers.prove.client import (
    EMPTY_SHA256,
    UNSIGNED,
    Connection,
    ConnectionLost,
    Credentials,
    HttpResponse,
    encode_key,
    signed_head,
)

__all__ = [
    "EMPTY_SHA256",
    "UNSIGNED",
    "Connection",
    "ConnectionLost",
    "Credentials",
    "HttpResponse",
    "encode_key",
    "signed_head",
]
