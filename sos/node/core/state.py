"""The start-up progress of a core, shared by its lifecycle and its request handlers."""

import asyncio

from msgspec import Struct, field

from sos.cluster.disks.requests import NodeDisks
from sos.cluster.local_member import LocalMember
from sos.node.core.replica import Replica
from sos.status.migration import MigrationStatus


class CoreState(Struct):
    """``CoreProcess`` writes this state. The link and admin handlers only read it.

    The handlers serve before the node belongs to a cluster. Until then, ``replica`` and ``disks``
    are None, and ``waiting_for`` gives the reasons.
    """

    replica: Replica | None = None
    disks: NodeDisks | None = None
    waiting_for: tuple[str, ...] = ()
    has_started: asyncio.Event = field(default_factory=asyncio.Event)

    @property
    def member(self) -> LocalMember | None:
        return None if self.replica is None else self.replica.member

    def migration_status(self) -> MigrationStatus | None:
        return None if self.member is None else self.member.consensus.migration.status()
