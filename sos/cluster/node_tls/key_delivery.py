"""Delivers a random cluster key to the listed hosts, if the operator has given them none.

A host without a key listens on its node port + 2. A host with the key dials the listed addresses,
so no other host can ask for it. Both prove the root password through mutual TLS. A host that is
waiting for the key therefore accepts it from anyone who has that password.

The certificates of that port are derived from the root pair by scrypt. The first host generates a
random key once all others listen there. Each host stores that key like a rotated one, and closes
the port.

A seed dials with its configured password until it makes its promise. Afterwards only the leader
does, with the password that it reads behind a barrier. The node and blob ports never trust the
derived key.
"""

import asyncio
import hashlib
import socket
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import asynccontextmanager, closing, suppress
from copy import replace
from functools import lru_cache, partial
from typing import Final

import msgspec

from sos.base import failpoints
from sos.base.errors import Unavailable
from sos.base.reporting.telemetry import RateLimitedLog, log
from sos.base.timing.clock import Clock, IdSource
from sos.cluster.bootstrap.identity import DataDirectory
from sos.cluster.node_tls.local import LocalTls
from sos.config.model import Config
from sos.config.parsers import Seed
from sos.config.root_keys_file import RootPair
from sos.net.binding import open_listener, reachable_wildcard
from sos.net.connection_limits import choose_evictions
from sos.net.listener import Listener
from sos.net.resolver import Resolver
from sos.net.tls_state import TlsState
from sos.peer.credentials import NodeCredentials
from sos.peer.dialer import connect

_PORT_OFFSET: Final = 2
_EXCHANGE_S_MAX: Final = 5.0
_CONNECTIONS_MAX: Final = 16
_RETRY_S: Final = 0.5
_WAITING: Final = (
    "this host has no cluster key yet. A new cluster needs all its hosts, with the same URLs and "
    "root password. An existing cluster must be serving and list this host, and this host needs "
    "its current MINIO_ROOT_USER and MINIO_ROOT_PASSWORD, or its SOS_CLUSTER_KEY if it has one"
)


class _Offer(msgspec.Struct, frozen=True):
    key: str  # Empty if the sender only asks whether the host is waiting.
    cluster_id: str  # Empty before the cluster has formed.


@lru_cache(maxsize=4)
def slow_hash(root: RootPair, purpose: str) -> str:
    """Hash a root pair with scrypt (RFC 7914), which takes 16 MiB. This blocks."""
    salt = f"sos {purpose}\n{root.access_key}".encode()
    return hashlib.scrypt(root.secret_key.encode(), salt=salt, n=2**14, r=8, p=5, dklen=32).hex()


class KeyDelivery:
    """One host's side of the delivery."""

    def __init__(self, config: Config, local: LocalTls, clock: Clock) -> None:
        self._config = config
        self._local = local
        self._seldom = RateLimitedLog(clock)
        self._hashing = asyncio.Lock()  # Concurrent offers share one cached hash.
        self._senders: dict[asyncio.Task[None], str] = {}  # IP addresses, oldest first
        self.others = [host for host in config.hosts if host.name != config.node.name]
        self._resolvers = {
            host: Resolver(host.address.host, host.address.port + _PORT_OFFSET)
            for host in self.others
        }

    async def obtain(self, ids: IdSource, on_waiting: Callable[[tuple[str, ...]], None]) -> None:
        """Wait until this node has stored the key. Raises: StartRefused.

        The first host generates the key, but only while every other host is waiting for one.
        """
        if self._local.cluster_key():
            return
        node = self._config.node
        reported: tuple[str, ...] = ()
        async with self._listening():
            while not self._local.cluster_key():
                failures = []
                if node.name == self._config.hosts[0].name:
                    failures = await self.offer(self.others, self._given_root)
                    if not failures:
                        self._store(_Offer(ids.random_bytes(32).hex(), ""))
                        failpoints.hit("key_delivery.generated")
                        await self.offer(self.others, self._given_root)
                        break
                if (obstacles := (_WAITING, *failures)) != reported:
                    log.warning("node_tls.key.waiting", obstacles=list(obstacles))
                    on_waiting(reported := obstacles)
                await asyncio.sleep(_RETRY_S)

    async def offer_until_formed(self, directory: DataDirectory) -> None:
        """Offer the key under the configured password until this node has promised to form.

        Formation needs the promise of every seed. Until this node has promised, no catalog exists
        that could hold a newer password.
        """
        while self._config.node.seeds and directory.is_new and not self._local.state.cluster_id:
            await self.offer(self.others, self._given_root)
            await asyncio.sleep(_RETRY_S)

    async def offer(
        self, hosts: Iterable[Seed], root: Callable[[], Awaitable[RootPair]]
    ) -> list[str]:
        """Send the key to each waiting host that proves the pair ``root()``.

        Return the failures.
        """

        async def attempt(host: Seed) -> str:
            resolver = self._resolvers[host]
            try:
                async with asyncio.timeout(_EXCHANGE_S_MAX):
                    with await connect(resolver) as sock:
                        await self._send(sock, await root())
            except ssl.SSLCertVerificationError:
                why = f"{host.name} has another root user, root password or first URL"
                self._seldom.warning("node_tls.key.withheld", host.name, why=why)
                return why
            except OSError, EOFError, Unavailable:
                return f"{host.name} is not waiting for a key on port {resolver.port}"
            return ""

        return list(filter(None, await asyncio.gather(*map(attempt, hosts))))

    async def _send(self, sock: socket.socket, root: RootPair) -> None:
        context = (await self._credentials(root)).client_context()
        # The event loop closes the descriptor that it is given, so give it a duplicate.
        reader, writer = await asyncio.open_connection(
            sock=sock.dup(), ssl=context, server_hostname=""
        )
        with closing(writer):
            offer = _Offer(self._local.cluster_key(), self._local.state.cluster_id)
            writer.write(msgspec.json.encode(offer) + b"\n")
            await reader.readexactly(1)

    @asynccontextmanager
    async def _listening(self) -> AsyncIterator[None]:
        context = (await self._credentials(await self._given_root())).server_context()
        listen = reachable_wildcard(self._config.node.listen, self._config.node.address)
        address = replace(listen, port=listen.port + _PORT_OFFSET)
        with open_listener(address, purpose="the cluster key", flag="SOS_LISTEN") as sock:
            accept = partial(self._accept, context)
            listener = Listener(sock, accept, name="node_tls.key", accepts_per_turn=1)
            listener.start(asyncio.get_running_loop())
            try:
                yield
            finally:
                await listener.stop()

    async def _accept(self, context: ssl.SSLContext, sock: socket.socket) -> None:
        task = asyncio.current_task()
        senders = self._senders
        assert task is not None
        with sock, suppress(OSError, ValueError, msgspec.DecodeError):
            senders[task] = sock.getpeername()[0]
            for evicted in choose_evictions(senders, senders.__getitem__, most=_CONNECTIONS_MAX):
                del senders[evicted]
                evicted.cancel()
            async with asyncio.timeout(_EXCHANGE_S_MAX):
                await self._receive(context, sock)
        senders.pop(task, None)

    async def _receive(self, context: ssl.SSLContext, sock: socket.socket) -> None:
        reader = asyncio.StreamReader()
        writer, _ = await asyncio.get_running_loop().connect_accepted_socket(
            lambda: asyncio.StreamReaderProtocol(reader), sock.dup(), ssl=context
        )
        with closing(writer):
            line = await reader.readline()
            if not self._local.cluster_key():
                self._store(msgspec.json.decode(line, type=_Offer))
                writer.write(b"\n")

    def _store(self, offer: _Offer) -> None:
        if offer.key and not self._local.cluster_key():
            self._local.adopt_first_key(offer.key, offer.cluster_id)

    async def _given_root(self) -> RootPair:
        return RootPair(self._config.secrets.root_access_key, self._config.secrets.root_secret_key)

    async def _credentials(self, root: RootPair) -> NodeCredentials:
        async with self._hashing:
            purpose = f"key delivery {self._config.hosts[0].address}"
            key = await asyncio.to_thread(slow_hash, root, purpose)
        return NodeCredentials(TlsState(keys=(key.encode(),)))
