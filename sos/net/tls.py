"""The TLS certificate of the S3 or admin port: validation, reloading, and expiry warnings."""

import asyncio
import os
import ssl
from collections.abc import Callable, Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import Final

from sos.base.crypto.cipher import certificate_hosts, validity
from sos.base.errors import StartRefused
from sos.base.reporting.telemetry import log
from sos.base.text.times import format_time
from sos.base.timing.clock import Clock
from sos.host.filesystem.files import changed_ns
from sos.host.filesystem.user_files import clean_pem, read_file
from sos.net.key_pair import load_key_pair

_POLL_S: Final = 2.0  # The interval between checks of the files, which cost two stat calls.
_RENEW_WITHIN: Final = timedelta(days=14)

# The file stamps of the certificate and the key. A missing file has None.
_Stamps = tuple[tuple[int, ...] | None, ...]


def tls_context(
    certificate_path: str, key_path: str, port: str = "s3", password: str = ""
) -> ssl.SSLContext:
    """A server context for TLS 1.2 and later with the given files. Raises: StartRefused.

    ``port``, here and below, is the first word of the port's flags and log events.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.set_alpn_protocols(["http/1.1"])
    try:
        _load_files(context, certificate_path, key_path, lambda: password or _no_password())
    except (OSError, ValueError) as error:  # This includes ssl.SSLError.
        doubt = ", or the key's password is wrong" if password else ""
        raise StartRefused(
            f"cannot use the certificate --{port}-tls-cert {certificate_path} with "
            f"--{port}-tls-key {key_path}: {_reason(error)}{doubt}"
        ) from error
    return context


def _load_files(
    context: ssl.SSLContext, certificate_path: str, key_path: str, password: Callable[[], str]
) -> None:
    contents = (read_file(certificate_path), read_file(key_path))
    chain, key = map(clean_pem, contents)
    if (chain, key) == contents:
        context.load_cert_chain(certificate_path, key_path, password)
    else:
        load_key_pair(context, chain, key, password)


class Certificate:
    """Reloads the certificate and key of a listener when their files change.

    Each handshake uses the newest valid pair, and open connections are unaffected. An invalid pair
    (half written, or with a mismatched key) is logged and retried while the previous pair stays in
    use.
    """

    def __init__(
        self,
        certificate_path: str,
        key_path: str,
        port: str = "s3",
        password: str = "",
        others: Sequence[tuple[str, str]] = (),
    ) -> None:
        """``others`` are further pairs, for clients that ask for a name that only they have."""
        self._others = [Certificate(*pair, port, password) for pair in others]
        self._password = password
        self._paths = (certificate_path, key_path)
        self._port = port
        self._stamp: _Stamps | None = None  # Identifies the pair in use.
        self._refused: tuple[_Stamps, str] | None = None  # The failure that was logged last.
        self._newest: ssl.SSLContext | None = None
        self._hosts: set[str] | None = None  # Read on first use, because parsing costs memory.
        self._is_usable = asyncio.Event()

    async def context(self) -> ssl.SSLContext:
        """The context for a listener. Waits until ``watch`` has loaded a valid pair.

        A gateway may start in the middle of a renewal, and that must not stop the node.
        """
        await self._is_usable.wait()
        assert self._newest is not None
        # OpenSSL calls this for every handshake, with or without a server name.
        self._newest.sni_callback = self._choose
        return self._newest

    def _choose(
        self, connection: ssl.SSLObject | ssl.SSLSocket, name: str | None, _context: ssl.SSLContext
    ) -> None:
        """Give the handshake the first certificate that covers ``name``, or else the main one."""
        assert self._newest is not None
        candidates = (self, *self._others) if self._others else ()
        matching = filter(None, (candidate.context_for(name or "") for candidate in candidates))
        connection.context = next(matching, self._newest)

    def context_for(self, name: str) -> ssl.SSLContext | None:
        """The newest context, if its certificate covers the host ``name``."""
        if self._hosts is None:
            with suppress(ValueError):
                pem = clean_pem(read_file(self._paths[0]))
                self._hosts = {host.lower() for host in certificate_hosts(pem, with_wildcards=True)}
        wanted = {name.lower(), "*." + name.lower().partition(".")[2]}
        return None if wanted.isdisjoint(self._hosts or ()) else self._newest

    async def watch(self) -> None:
        """Poll the files until cancelled."""
        while True:
            self.reload()
            await asyncio.sleep(_POLL_S)

    def reload(self) -> None:
        """Load the files if they have changed and are valid."""
        for other in self._others:
            other.reload()
        stamp = _stamps(self._paths)
        if stamp == self._stamp:
            return
        try:
            self._newest = tls_context(*self._paths, self._port, self._password)
        except StartRefused as error:
            # Retry even if the files stay unchanged: the cause may be a descriptor shortage.
            if self._refused != (stamp, str(error)):
                event = "s3.tls.awaited" if self._newest is None else "s3.tls.kept"
                self._log(log.error, event, reason=str(error))
            self._refused = (stamp, str(error))
            return
        if self._stamp is not None:
            event = "s3.tls.reloaded"
            self._log(log.info, event, certificate=self._paths[0])
        self._stamp = stamp
        self._refused = None
        self._hosts = None
        self._is_usable.set()

    def _log(self, write: Callable[..., None], s3_event: str, **fields: str) -> None:
        write(self._port + s3_event.removeprefix("s3"), **fields)


class CertificateWarnings:
    """Warns about invalid or expiring certificate files before clients or a restart fail."""

    def __init__(
        self,
        certificate_path: str,
        key_path: str,
        clock: Clock,
        port: str = "s3",
        password: str = "",
    ) -> None:
        self._password = password
        self._paths = (certificate_path, key_path)
        self.port = port
        self._clock = clock
        self._stamp: _Stamps | None = None  # Identifies the last valid pair.
        self._error: str | None = None
        self._validity: tuple[datetime, datetime] | None = None
        self._check()

    def expires_at_s(self) -> float | None:
        """The Unix time at which the last valid certificate expires, if it is known."""
        self._check_if_due()
        return None if self._validity is None else self._validity[1].timestamp()

    def warnings(self) -> list[str]:
        """Return at most one warning."""
        self._check_if_due()
        if self._error is not None:
            process = "gateway" if self.port == "s3" else f"{self.port} process"
            return [
                f"{self._error}; fix these files: until then, a restarted {process} cannot "
                "serve and this node cannot start"
            ]
        if self._validity is None:
            return []
        begin, end = self._validity
        left = end - datetime.fromtimestamp(self._clock.wall_ms() / 1000, UTC)
        # Renewal tools act when about a third of the lifetime is left, be that hours or a year.
        if left > min(_RENEW_WITHIN, (end - begin) / 10):
            return []
        ends = "ends" if left > timedelta() else "ended"
        when = format_time(end.timestamp() * 1000)
        return [f"the certificate {self._paths[0]} {ends} at {when}: replace it"]

    def _check_if_due(self) -> None:
        if self._clock.monotonic() - self._checked_at >= _POLL_S:
            self._check()

    def _check(self) -> None:
        self._checked_at = self._clock.monotonic()
        stamp = _stamps(self._paths)
        if stamp == self._stamp and self._error is None:
            return
        try:
            tls_context(*self._paths, self.port, self._password)
            self._validity = validity(clean_pem(read_file(self._paths[0])))
        except (StartRefused, ValueError) as error:
            self._error = str(error)
        else:
            self._stamp = stamp
            self._error = None


def _stamps(paths: tuple[str, str]) -> _Stamps:
    return tuple(_stamp(path) for path in paths)


def _stamp(path: str) -> tuple[int, ...] | None:
    """A value that changes when the file's content, owner or mode changes."""
    try:
        found = os.stat(path)
    except OSError:
        return None
    return found.st_ino, found.st_size, changed_ns(found)


def _no_password() -> str:
    """Reject an encrypted key. Otherwise OpenSSL would prompt for a password in each process."""
    raise ValueError(
        "the key is encrypted: store it without a password, or set SOS_TLS_KEY_PASSWORD"
    )


def _reason(error: OSError | ValueError) -> str:
    if isinstance(error, ssl.SSLError):
        words = (error.reason or "").replace("_", " ").lower()
        return words or "not a PEM certificate chain with its private key"
    return (error.strerror if isinstance(error, OSError) else None) or str(error)
