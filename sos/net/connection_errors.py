"""Describes a failed connection to another program, in words that may be shown to anyone."""

import errno
import os
import socket
import ssl
import sys
from typing import Final

_WRONG_HOST_CODES: Final = (62, 64)  # X509_V_ERR_HOSTNAME_MISMATCH and IP_ADDRESS_MISMATCH


def connection_cause(error: OSError, timeout_s: float) -> str:
    """Say why a connection failed, without quoting an address or text that the server sent."""
    match error:
        case TimeoutError():
            return f"no response within {timeout_s:.0f} s"
        case ssl.SSLCertVerificationError():
            if error.verify_code in _WRONG_HOST_CODES:  # Their messages quote the host.
                return "the TLS certificate is for another host"
            return f"the TLS certificate is not trusted: {error.verify_message}"
        case ssl.SSLError():
            return "the TLS connection failed"
        case socket.gaierror():
            return "the host name has no address"
        case _ if error.errno:
            return f"the connection failed: {reason_of(error)}"
        case _:
            return "the connection closed without a response"


def reason_of(error: OSError) -> str:
    """The system's error text, without the address that asyncio adds and callers print anyway."""
    if error.errno is not None and error.errno > 0:
        if sys.platform == "win32" and (error.winerror or error.errno >= errno.WSABASEERR):
            import ctypes  # Only Windows needs it.

            return ctypes.FormatError(error.winerror or error.errno).rstrip(".")
        return os.strerror(error.errno)
    return str(error.strerror or error)  # Name resolution errors have a negative errno.
