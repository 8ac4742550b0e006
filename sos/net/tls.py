"""The certificate of the S3 port: checked before anything is started, used by every gateway, read again when it changes."""

from __future__ import annotations

import asyncio
import os
import ssl
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from typing import Final

from sos.base.cipher import validity
from sos.base.clock import Clock
from sos.base.errors import StartRefused
from sos.base.telemetry import log
from sos.host.memory_file import new_memory_file
from sos.host.user_files import clean_pem, read_file

_LOOK_S: Final = 2.0  # how often the files are looked at: two calls of stat
_RENEW_WITHIN: Final = timedelta(days=14)

_Stamps = tuple[tuple[int, ...] | None, ...]  # of certificate and key; None: not there


def tls_context(certificate_path: str, key_path: str) -> ssl.SSLContext:
    """TLS 1.2 and later with the given files. Raises: StartRefused."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.set_alpn_protocols(["http/1.1"])
    try:
        with _pem_path(certificate_path) as certificate, _pem_path(key_path) as key:
            context.load_cert_chain(certificate, key, password=_no_password)
    except (OSError, ValueError) as error:  # ssl.SSLError is an OSError
        raise StartRefused(
            f"cannot use the certificate --s3-tls-cert {certificate_path} with "
            f"--s3-tls-key {key_path}: {_reason(error)}"
        ) from error
    return context


@contextmanager
def _pem_path(path: str) -> Iterator[str]:
    """A path at which OpenSSL finds the cleaned file. The copy of a key stays in memory."""
    content = read_file(path)
    cleaned = clean_pem(content)
    if cleaned == content or sys.platform != "linux":
        yield path
        return
    with open(new_memory_file("sos-pem"), "wb") as copy:
        copy.write(cleaned)
        copy.flush()
        yield f"/proc/self/fd/{copy.fileno()}"


class Certificate:
    """The files of a certificate, and the context that a listener keeps while they change.

    A handshake takes the newest pair that was whole; connections that are open are not touched. A pair that cannot be
    used (half written, of different keys) is logged and tried again, and the one before stays.
    """

    def __init__(self, certificate_path: str, key_path: str) -> None:
        self._paths = (certificate_path, key_path)
        self._stamp: _Stamps | None = None  # of the pair in use
        self._refused: tuple[_Stamps, str] | None = None  # logged last
        self._newest: ssl.SSLContext | None = None
        self._is_usable = asyncio.Event()

    async def context(self) -> ssl.SSLContext:
        """For a listener, once ``watch`` found a pair. A gateway may start during a renewal: that is no reason to end its node."""
        await self._is_usable.wait()
        assert self._newest is not None
        # Called for every handshake, with or without a server name.
        self._newest.sni_callback = self._choose
        return self._newest

    def _choose(
        self, connection: ssl.SSLObject | ssl.SSLSocket, _name: str, _context: ssl.SSLContext
    ) -> None:
        assert self._newest is not None
        connection.context = self._newest

    async def watch(self) -> None:
        """For ever; ends by cancellation."""
        while True:
            self._reload()
            await asyncio.sleep(_LOOK_S)

    def _reload(self) -> None:
        """Use the files as they are now, if they changed and can be used."""
        stamp = _stamps(self._paths)
        if stamp == self._stamp:
            return
        try:
            self._newest = tls_context(*self._paths)
        except StartRefused as error:
            # Tried again all the same: descriptors may have been short.
            if self._refused != (stamp, str(error)):
                event = "s3.tls.awaited" if self._newest is None else "s3.tls.kept"
                log.error(event, reason=str(error))
            self._refused = (stamp, str(error))
            return
        if self._stamp is not None:
            log.info("s3.tls.reloaded", certificate=self._paths[0])
        self._stamp, self._refused = stamp, None
        self._is_usable.set()


class CertificateWarnings:
    """What a person has to know of the files, before clients fail or the node is started again."""

    def __init__(self, certificate_path: str, key_path: str, clock: Clock) -> None:
        self._paths = (certificate_path, key_path)
        self._clock = clock
        self._stamp: _Stamps | None = None  # of the pair that was usable last
        self._trouble: str | None = None
        self._validity: tuple[datetime, datetime] | None = None
        self._look()

    def warnings(self) -> list[str]:
        """One line, or none."""
        if self._clock.monotonic() - self._looked_at >= _LOOK_S:
            self._look()
        if self._trouble is not None:
            return [
                f"{self._trouble}; mend these files: until then no gateway that is started again serves, and this node does not start"
            ]
        if self._validity is None:
            return []
        begin, end = self._validity
        left = end - datetime.fromtimestamp(self._clock.wall_ms() / 1000, UTC)
        # Tools renew at a third or so of its life, be that hours or a year.
        if left > min(_RENEW_WITHIN, (end - begin) / 10):
            return []
        ends = "ends" if left > timedelta() else "ended"
        return [f"the certificate {self._paths[0]} {ends} at {end:%F %T}Z: put a new one there"]

    def _look(self) -> None:
        self._looked_at, stamp = self._clock.monotonic(), _stamps(self._paths)
        if stamp == self._stamp and self._trouble is None:
            return
        try:
            tls_context(*self._paths)
            self._validity = validity(clean_pem(read_file(self._paths[0])))
        except (StartRefused, ValueError) as error:
            self._trouble = str(error)
        else:
            self._stamp, self._trouble = stamp, None


def _stamps(paths: tuple[str, str]) -> _Stamps:
    return tuple(_stamp(path) for path in paths)


def _stamp(path: str) -> tuple[int, ...] | None:
    """Changes with the content, and with owner and mode."""
    try:
        found = os.stat(path)
    except OSError:
        return None
    return found.st_ino, found.st_size, found.st_ctime_ns


def _no_password() -> str:
    """Otherwise OpenSSL asks at the terminal, once per process."""
    raise ValueError("the key is encrypted: store it without a password")


def _reason(error: OSError | ValueError) -> str:
    if isinstance(error, ssl.SSLError):
        words = (error.reason or "").replace("_", " ").lower()
        return words or "not a PEM certificate chain with its private key"
    return (error.strerror if isinstance(error, OSError) else None) or str(error)
