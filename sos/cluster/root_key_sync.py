"""Keeps a node's ``root-keys`` file equal to the root key in its catalog.

On a node with a master key, the data disk must not hold the root secret in clear. ``root-keys`` is
then a link to a file in memory, which exists while the node runs. The link is created once in a new
data directory, and stays deleted if the operator deletes it.
"""

import asyncio
import os
from contextlib import suppress
from typing import Final

from sos.base.crypto.key_wrapping import MasterKeyUnavailable
from sos.base.errors import Unavailable
from sos.base.reporting.telemetry import RateLimitedLog, log
from sos.base.timing.clock import Clock
from sos.blob.store.disk_threads import await_uncancelled
from sos.catalog.schema.model import AccessKeyId, AccessKeyRecord
from sos.catalog.schema.security.master_keys import with_plain_secret
from sos.cluster.bootstrap.formation_record import is_root_pair_of
from sos.cluster.local_member import LocalMember
from sos.config import root_keys_file
from sos.config.model import Config
from sos.config.root_keys_file import RootPair
from sos.host.filesystem import files
from sos.host.filesystem.anchor import anchored
from sos.host.filesystem.memory_file import HAS_SHARED_MEMORY, MemoryFile
from sos.host.storage.disk import write_all
from sos.host.storage.io_errors import raising_disk_full

# Used in place of an access key for a membership change that was signed with the data directory. No
# real key has this id.
DIRECTORY_SIGNER: Final = "!data-directory"
_REVOKED_WARNING: Final = (
    "the root key is revoked, so keys, accounts and members cannot be changed: "
    "`sos key rotate-root --data DIR` makes a new one"
)
_POLL_S: Final = 0.2


class RootKeySync:
    """Follows the root key through rotations, whether they arrive by log entry or by snapshot."""

    def __init__(self, member: LocalMember, *, config: Config, clock: Clock) -> None:
        self._member = member
        self._directory = str(member.data)
        self.path = os.path.join(self._directory, root_keys_file.FILE_NAME)
        self._pending_path = os.path.join(self._directory, root_keys_file.PENDING_NAME)
        # The configured root key, kept until a mismatch has been logged. It is empty with
        # provisioning, because the provisioner reports on MinIO's variables itself.
        self._given_key = "" if config.provisioning else config.secrets.root_access_key
        self._written: RootPair | None = None
        self._is_file_ahead = False
        # Without shared memory, an ordinary file is the only way to learn a generated secret.
        is_in_memory = config.secrets.master_key and HAS_SHARED_MEMORY
        self._memory = MemoryFile(self._directory) if is_in_memory else None
        self._refreshing = asyncio.Lock()
        self._seldom = RateLimitedLog(clock)
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        """Write the file, and keep it current until ``stop``. Raises: OSError, Corruption."""
        ahead = self._pair_ahead_of_catalog()
        self._is_file_ahead = ahead is not None
        with suppress(MasterKeyUnavailable):  # The catalog is behind, and ``refresh`` retries.
            if self._is_file_wanted():
                self._write(ahead or _pair_of(self.current()))
        self._task = self._member.start_task(self._follow())

    def stop(self) -> None:
        if self._task is not None:
            self._task.cancel()
        if self._memory is not None:
            self._memory.remove()

    def current(self) -> AccessKeyRecord:
        """The root key in this node's catalog, which may be stale. Raises: Unavailable."""
        return with_plain_secret(self._stored(), self._member.master_keys.wrapper)

    def _stored(self) -> AccessKeyRecord:
        with self._member.store.view() as view:
            return view.root_key()

    def _is_file_wanted(self) -> bool:
        is_new = os.path.lexists(self._pending_path)
        return is_new or self._memory is None or os.path.lexists(self.path)

    def is_valid(self, access_key: str) -> bool:
        """Whether this node's catalog has ``access_key`` as its root key, and not revoked.

        A node's data directory may sign in place of a revoked root key.
        """
        root = self._stored()
        if access_key == DIRECTORY_SIGNER:
            return not root.enabled
        return root.enabled and root.access_key == access_key

    def warnings(self) -> list[str]:
        with suppress(Unavailable):  # The rest of the status is still worth reporting.
            if not self._stored().enabled:
                return [_REVOKED_WARNING]
        return []

    async def refresh(self) -> None:
        """Rewrite the file if the root key has changed. The next call retries after a failure."""
        async with self._refreshing:
            await self._rewrite_if_stale()

    async def _rewrite_if_stale(self) -> None:
        try:
            root = self.current()
            self._warn_of_former_pair(root)
            is_lost = self._memory is not None and self._memory.is_lost()
            is_stale = not self._is_file_ahead and (is_lost or self._written != _pair_of(root))
            if is_stale and self._is_file_wanted():
                await await_uncancelled(asyncio.to_thread(self._write, _pair_of(root)))
                log.info("core.root_keys.rewritten", path=self.path, access_key=root.access_key)
        except (OSError, Unavailable) as error:
            self._seldom.warning("core.root_keys.stale", "", path=self.path, why=str(error))

    async def _follow(self) -> None:
        while True:
            # A barrier also ends the wait if `sos recover` has discarded the rotation.
            if self._is_file_ahead and await self._member.passes_barrier():
                self._is_file_ahead = False
            await self.refresh()
            await self._member.consensus.ticker.sleep(_POLL_S)

    def _pair_ahead_of_catalog(self) -> RootPair | None:
        """Return the pair in the file if the catalog lacks its rotation, as on a wiped node."""
        try:
            pair = root_keys_file.read_file(self._directory)
        except OSError, ValueError:
            return None
        if not is_root_pair_of(self._member.record, pair.access_key, pair.secret_key, None):
            return None
        return None if self._is_known(pair.access_key) else pair

    def _is_known(self, access_key: str) -> bool:
        with self._member.store.view() as view:
            return view.access_key(AccessKeyId(access_key)) is not None

    def _warn_of_former_pair(self, root: AccessKeyRecord) -> None:
        if self._given_key not in ("", root.access_key) and self._is_known(self._given_key):
            log.warning(
                "core.root_keys.former",
                access_key=self._given_key,
                why="SOS_ROOT_ACCESS_KEY and SOS_ROOT_SECRET_KEY hold a former root pair, which "
                f"no longer works: unset both, or set them to the pair in {self.path}",
            )
            self._given_key = ""

    def _write(self, pair: RootPair) -> None:
        """Replace the file atomically. Only its owner may read it. Raises: OSError."""
        content = root_keys_file.render_file(pair)
        if self._memory is None:
            self._write_to_disk(content)
        else:
            try:
                self._link_to(self._memory.write(content))
            except OSError as error:
                why = f"{error}: commands need {root_keys_file.SECRET_VARIABLE}"
                self._seldom.warning("core.root_keys.stale", "", path=self.path, why=why)
                self._write_to_disk(b"")  # An earlier release may have left the secret there.
            finally:
                self._memory.remove_former()
        self._written = pair

    def _link_to(self, target: str) -> None:
        temporary = anchored(f"{self.path}.tmp")
        with suppress(FileNotFoundError):
            os.unlink(temporary)
        os.symlink(target, temporary)
        files.replace(temporary, anchored(self.path))
        with suppress(FileNotFoundError):
            os.unlink(anchored(self._pending_path))

    def _write_to_disk(self, content: bytes) -> None:
        # The marker serves as the first temporary file, so one rename also removes it.
        is_first = os.path.lexists(self._pending_path)
        temporary = self._pending_path if is_first else f"{self.path}.tmp"
        flags = os.O_WRONLY | os.O_CREAT | os.O_TRUNC
        with raising_disk_full(self.path):
            descriptor = files.open_file(anchored(temporary), flags)
        try:
            with raising_disk_full(self.path):
                write_all(files.pwrite, descriptor, content, 0)
            files.sync(descriptor)
        finally:
            os.close(descriptor)
        files.replace(anchored(temporary), anchored(self.path))


def _pair_of(key: AccessKeyRecord) -> RootPair:
    return RootPair(key.access_key, key.secret_key)
