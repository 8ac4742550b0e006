"""The role of the root password on a node whose command line lists all hosts."""

import asyncio
import os
from typing import Final

from sos.admin.stores.catalog import OperatorCatalog
from sos.base.errors import Unavailable
from sos.base.names.node_id import name_of
from sos.base.timing.clock import Clock
from sos.catalog.schema.security.master_keys import with_plain_secret
from sos.cluster.local_member import LocalMember
from sos.cluster.node_tls.key_delivery import KeyDelivery, slow_hash
from sos.config.model import Config
from sos.config.root_keys_file import RootPair
from sos.host.storage.atomic_file import read_file, write_file
from sos.host.storage.disk import SystemDisk

_LOGIN_FILE: Final = "root-login.hash"


class HostAdmission:
    """On the leader, offers the cluster key to absent hosts that have the current root password."""

    def __init__(self, member: LocalMember, config: Config, clock: Clock) -> None:
        self._member = member
        self._delivery = KeyDelivery(config, member.consensus.node_tls.local, clock)
        self._round: asyncio.Task[list[str]] | None = None

    def lead(self) -> None:
        connected = set(map(name_of, self._member.connected()))
        absent = [host for host in self._delivery.others if host.name not in connected]
        if absent and (self._round is None or self._round.done()):
            self._round = asyncio.create_task(self._delivery.offer(absent, self._current_root))

    async def _current_root(self) -> RootPair:
        """Return the root pair after a read barrier, because a deposed leader's may be stale."""
        with await OperatorCatalog(self._member).view() as view:
            root = with_plain_secret(view.root_key(), self._member.master_keys.wrapper)
        if not root.enabled:
            raise Unavailable("the root key is revoked")
        return RootPair(root.access_key, root.secret_key)


class LastLogin:
    """A hash of the root pair that this host was last started with.

    A host may change the cluster's root pair only if its last start had the current pair. Otherwise
    a host with outdated variables would bring a former password back.
    """

    def __init__(self, config: Config) -> None:
        """This blocks. Raises: OSError."""
        root = RootPair(config.secrets.root_access_key, config.secrets.root_secret_key)
        self._directory = config.node.data
        self._purpose = f"last login {config.node.name}"
        self._given = slow_hash(root, self._purpose).encode()
        self._stored = read_file(SystemDisk(), os.path.join(self._directory, _LOGIN_FILE))
        self.has_changed = self._stored not in (None, self._given)
        self.is_first = self._stored is None

    def was(self, root: RootPair) -> bool:
        """Whether the previous start had this pair. This blocks."""
        return self._stored == slow_hash(root, self._purpose).encode()

    def record(self) -> None:
        """Raises: OSError, FatalStop."""
        write_file(SystemDisk(), self._directory, _LOGIN_FILE, self._given)
