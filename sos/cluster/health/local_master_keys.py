"""This node's master keys, compared with those that its catalog needs."""

from sos.base.crypto.key_wrapping import WrappedKey
from sos.base.names.kms_key import MASTER_KEY_SETTING
from sos.catalog.schema.security.master_keys import MasterKeyState
from sos.catalog.schema.tables import MASTER_KEYS
from sos.catalog.store.reading.views import ViewSource
from sos.config.master_key import MasterKeys


class LocalMasterKeys:
    """Answers questions about the keys from this node's catalog, which may be stale."""

    def __init__(self, wrapper: MasterKeys, store: ViewSource) -> None:
        self.wrapper = wrapper
        self._store = store

    def state(self) -> MasterKeyState | None:
        """Return the cluster's keys, or None if it has adopted none."""
        with self._store.view() as view:
            return view.get(MASTER_KEYS, None)

    def needed(self) -> tuple[str, ...]:
        """Return the ids of the keys that rows of the catalog may be wrapped by."""
        state = self.state()
        return () if state is None else state.key_ids

    def missing(self) -> list[str]:
        """Return the ids of the needed keys that this process cannot use."""
        return [key_id for key_id in self.needed() if not self.wrapper.can_use(key_id)]

    def describe_missing(self) -> str:
        """Return a message that names the missing keys and the remedy."""
        configured = ", ".join(self.wrapper.key_ids())
        return (
            f"this cluster needs master key {' and '.join(self.missing())}, but this node has "
            f"{f'only {configured}' if configured else 'no master key'}: give it the cluster's key "
            f"with {MASTER_KEY_SETTING}; its data is intact"
        )

    def seal(self, secret_key: str) -> WrappedKey | None:
        """Encrypt a secret if the cluster has a master key. Raises: MasterKeyUnavailable."""
        state = self.state()
        return None if state is None else self.wrapper.wrap(state.current, secret_key.encode())

    def warnings(self) -> list[str]:
        if self.missing():
            return [self.describe_missing()]
        configured = self.wrapper.key_ids()
        if self.wrapper.problem and self.wrapper.command is not None:
            return [
                f"{self.wrapper.problem}; this node keeps its keys, but needs the command to "
                "restart: `sos master-key rotate` runs it again"
            ]
        if self.wrapper.problem:
            return [f"{self.wrapper.problem}; this node runs on, but could not restart"]
        return [
            f"master key {key_id} is still needed, but is no longer in --master-key-file: put it "
            "back, or this node cannot restart"
            for key_id in self.needed()
            if key_id not in configured
        ]
