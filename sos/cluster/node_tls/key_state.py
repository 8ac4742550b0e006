"""The cluster keys that one node holds, and how they follow the catalog. Pure."""

import hashlib
from copy import replace

from msgspec import Struct

from sos.base.text.redaction import repr_without
from sos.catalog.schema.security.node_tls import NodeTlsRecord, RotationPhase
from sos.config.cluster_key import plain_key


class ClusterKey(Struct, frozen=True):
    """A key, with the rotation that delivered it. A key from the settings has rotation 0."""

    text: str
    rotation: int = 0

    __repr__ = repr_without("text")

    @property
    def digest(self) -> str:
        """A value that is equal for all spellings of this key."""
        return hashlib.sha256(b"sos cluster key\n" + plain_key(self.text).encode()).hexdigest()


class KeyState(Struct, frozen=True, kw_only=True):
    """The TLS state that a node needs before its first connection."""

    current: ClusterKey
    incoming: ClusterKey | None = None  # Trusted, and not in use yet.
    outgoing: ClusterKey | None = None  # Still trusted, and no longer in use.
    # The digests of replaced keys. A node whose settings hold one of them uses ``current`` instead.
    former: tuple[str, ...] = ()
    is_required: bool = False
    cluster_id: str = ""

    @property
    def trusted(self) -> tuple[ClusterKey, ...]:
        """The keys that peers may use, starting with the one that this node uses."""
        return tuple(key for key in (self.current, self.incoming, self.outgoing) if key)

    @property
    def newest(self) -> ClusterKey:
        return self.incoming or self.current

    def with_key(self, key: ClusterKey) -> KeyState:
        """Trust the key of a rotation. A node that joined with that key already uses it."""
        if key.digest == self.current.digest:
            return replace(self, current=key, incoming=None)
        return replace(self, incoming=key)

    def following(self, cluster_id: str, record: NodeTlsRecord | None) -> KeyState:
        """Take the steps that ``record`` calls for.

        A catalog that is catching up shows past records, so no step is ever undone.
        """
        state = self
        if state.cluster_id != cluster_id:  # Rotations are numbered within one cluster.
            current = ClusterKey(state.current.text)
            state = KeyState(current=current, former=state.former, cluster_id=cluster_id)
        if record is None:
            return state
        if (incoming := state.incoming) is not None:
            if incoming.rotation < record.rotation:  # Another rotation has replaced this one.
                state = replace(state, incoming=None)
            elif incoming.rotation == record.rotation and record.phase is not RotationPhase.TRUST:
                former = (*state.former, state.current.digest)
                state = replace(
                    state, current=incoming, incoming=None, outgoing=state.current, former=former
                )
        last_done = record.rotation if record.phase is RotationPhase.DONE else record.rotation - 1
        if state.current.rotation <= last_done:
            state = replace(state, outgoing=None)
        return replace(state, is_required=True)
