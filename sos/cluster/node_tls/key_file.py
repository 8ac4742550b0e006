"""The file ``node-tls``, which stores a node's ``KeyState`` once its cluster requires TLS.

The file holds a cluster key only during a rotation, and afterwards until the node's settings have
the new key. A generated key is in no settings, so it stays. A master key wraps those keys.
"""

import os
from typing import Any, Final

from sos.base.crypto.key_wrapping import KeyWrapper, MasterKeyUnavailable, WrappedKey
from sos.base.errors import StartRefused
from sos.base.features import check_version
from sos.base.reporting.telemetry import log
from sos.cluster.node_tls.key_state import ClusterKey, KeyState
from sos.host.storage.atomic_file import decode_document, encode_document, read_file, write_file
from sos.host.storage.disk_interface import Disk

FILE_NAME: Final = "node-tls"
_VERSION: Final = 1


class KeyFile:
    """Loads and stores the state of a node whose settings hold the cluster key ``given``."""

    def __init__(self, disk: Disk, directory: str, *, given: str, wrapper: KeyWrapper) -> None:
        self._disk = disk
        self._directory = directory
        self._path = os.path.join(directory, FILE_NAME)
        self._given = ClusterKey(given)
        self._wrapper = wrapper
        self._content: bytes | None = None

    def load(self) -> KeyState:
        """Return the stored state. Raises: OSError, NewerFormat, StartRefused.

        A key in the settings that the file does not know takes precedence, because the operator
        has changed it on purpose.
        """
        self._content = read_file(self._disk, self._path)
        document = None if self._content is None else decode_document(self._content)
        if document is None:
            # The file is corrupt. The catalog restores all of the state except the keys.
            if self._content is not None:
                log.warning("node_tls.file.damaged", path=self._path)
            return KeyState(current=self._given)
        check_version(self._path, document["version"], _VERSION)
        rows = document["keys"]
        former = tuple(document["former"])
        keys = {"current": self._given}
        if self._given.digest in (*former, *(row["digest"] for row in rows.values())):
            keys |= {role: key for role, row in rows.items() if (key := self._decode(row))}
        return KeyState(**keys, former=former, is_required=True, cluster_id=document["cluster"])

    def store(self, state: KeyState) -> None:
        """Write ``state`` durably, unless the file has it. Raises: OSError, FatalStop."""
        if (content := self.changed_content(state)) is not None:
            self.write(content)

    def changed_content(self, state: KeyState) -> bytes | None:
        """Return what to write for ``state``, or None if the file is up to date.

        A new master key also changes the content, so a periodic call rewraps the keys.
        """
        if not state.is_required:
            return None
        roles = {"current": state.current, "incoming": state.incoming, "outgoing": state.outgoing}
        # During a rotation the settings may change at any time, so the file must hold every key.
        is_given = [key.digest for key in state.trusted] == [self._given.digest]
        keys = {role: self._encode(key, is_given) for role, key in roles.items() if key}
        content = encode_document(
            {"version": _VERSION, "cluster": state.cluster_id, "keys": keys, "former": state.former}
        )
        return None if content == self._content else content

    def write(self, content: bytes) -> None:
        """Replace the file durably. Raises: OSError, FatalStop."""
        write_file(self._disk, self._directory, FILE_NAME, content)
        self._content = content

    def _encode(self, key: ClusterKey, is_given: bool) -> dict[str, Any]:
        row = {"rotation": key.rotation, "digest": key.digest}
        if is_given:
            return row
        if not (key_ids := self._wrapper.key_ids()):
            return row | {"key": key.text}
        wrapped = self._wrapper.wrap(key_ids[-1], key.text.encode())
        return row | {"master_key": wrapped.key_id, "wrapped": wrapped.ciphertext.hex()}

    def _decode(self, row: dict[str, Any]) -> ClusterKey | None:
        if row["digest"] == self._given.digest:
            return ClusterKey(self._given.text, row["rotation"])
        if "wrapped" not in row:
            return ClusterKey(row["key"], row["rotation"]) if "key" in row else None
        try:
            text = self._wrapper.unwrap(
                WrappedKey(row["master_key"], bytes.fromhex(row["wrapped"]))
            )
        except MasterKeyUnavailable as error:
            raise StartRefused(f"cannot read the cluster key in {self._path}: {error}") from error
        return ClusterKey(text.decode(), row["rotation"])
