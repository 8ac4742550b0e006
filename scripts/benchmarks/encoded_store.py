"""Turns erasure coding on in a running store, and measures uploads until they are encoded.

The status counts encoded blobs with a delay. It therefore only confirms the encoding, and the time
comes from the files.
"""

import asyncio
import os
import time
from collections.abc import Awaitable, Callable, Mapping
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple

from _environment import say

from benchmarks import usage
from benchmarks.local_store import BUCKET, POLL_S, LocalStore, until
from sos.admin.client import send_request
from sos.base.limits import MIB
from sos.tools.checkers.bench.client import WrongResponse, make_bodies

_PROBES: Final = 5


class Ingest(NamedTuple):
    """The cost of some uploads. ``seconds`` and ``cpu_s`` last until their last file is written."""

    acknowledged_s: float
    seconds: float
    cpu_s: float
    written_bytes: int
    fragment_bytes: int  # The disk space of the fragments.
    unencoded_blobs: int  # Blobs that fell back to replicas, and stay so for the rest of the run.


class EncodedStore:
    """A store whose large uploads all go through ``ingest``. Call ``configure`` first."""

    def __init__(self, store: LocalStore) -> None:
        layout = store.layout
        assert layout.scheme is not None
        self.store = store
        self._fragments_per_blob = (
            layout.scheme.total if store.is_sos else layout.nodes * layout.drives
        )
        self._encodes_on_arrival = True
        self._encoded_blobs = 0  # What the status must come to report.

    async def configure(self) -> None:
        """Set the scheme, and a short ``erasure-after`` if the build does not encode on arrival.

        That setting would turn encoding on arrival off, so probes find out which build this is.
        """
        store = self.store
        if not store.is_sos:
            return
        if store.nodes > 1:  # Drives get these settings by default.
            await self._set("replicas", replicas=3, confirm=True)
            await self._set("erasure", erasure=str(store.layout.scheme), confirm=True)
        await until(self._is_settled, f"{store.name} has all members and its scheme")
        body = make_bodies(MIB)[0]
        with closing(store.client()) as client:
            for number in range(_PROBES):
                probe = await self.ingest(partial(client.put, f"probe{number}", body), 1, MIB)
                if not probe.unencoded_blobs:
                    say(f"  {store.name} encodes on arrival")
                    return
                await asyncio.sleep(POLL_S)
        say(f"  {store.name} does not encode on arrival, so it gets erasure-after 1s")
        self._encodes_on_arrival = False
        await self._set("erasure-after", erasure_after_s=1)
        self._encoded_blobs += _PROBES
        await until(self._reports_encoded_blobs, f"{store.name} has encoded the probes")

    async def ingest(
        self, upload: Callable[[], Awaitable[object]], blobs: int, blob_bytes: int
    ) -> Ingest:
        """Run ``upload``, which stores ``blobs`` new objects or parts of ``blob_bytes`` each."""
        pids, old_files = self.store.pids(), self._files()
        written_before, cpu_before_s = usage.written_bytes(pids), usage.cpu_s(pids)
        start_s = time.time()  # This is the clock of the files' times.
        cpu_s_at: dict[float, float] = {}

        def sample_cpu() -> None:
            cpu_s_at[time.time()] = usage.cpu_s(pids) - cpu_before_s

        def is_encoded() -> bool:
            is_reported = self._reports_encoded_blobs()
            sample_cpu()
            return is_reported

        def new_files() -> dict[Path, os.stat_result]:
            return {path: file for path, file in self._files().items() if path not in old_files}

        await upload()
        acknowledged_s = time.time()
        sample_cpu()
        unencoded = 0
        if self._encodes_on_arrival:  # All replicas of a blob have the same name.
            unencoded = len(
                {p.name for p, file in new_files().items() if file.st_size >= blob_bytes}
            )
        encoded = blobs - unencoded
        self._encoded_blobs += encoded
        await until(is_encoded, f"{self.store.name} reports {self._encoded_blobs} encoded blobs")
        fragments = [file for file in new_files().values() if file.st_size < blob_bytes]
        if len(fragments) < encoded * self._fragments_per_blob:
            raise WrongResponse(
                f"{self.store.name} has {len(fragments)} fragments of {encoded} blobs"
            )
        end_s = max([acknowledged_s, *(file.st_mtime for file in fragments)])
        return Ingest(
            acknowledged_s=acknowledged_s - start_s,
            seconds=end_s - start_s,
            cpu_s=cpu_s_at[min(cpu_s_at, key=lambda at_s: abs(at_s - end_s))],
            written_bytes=usage.written_bytes(pids) - written_before,
            fragment_bytes=sum(512 * file.st_blocks for file in fragments),
            unencoded_blobs=unencoded,
        )

    def _files(self) -> dict[Path, os.stat_result]:
        """Return the store's replicas and fragments."""
        minio_drives = "n*" if self.store.nodes == 1 else "n*/drive*"
        pattern = "n*/blobs/*/*" if self.store.is_sos else f"{minio_drives}/{BUCKET}/*/*/part.*"
        found = {}
        for path in self.store.directory.glob(pattern):
            with suppress(FileNotFoundError):
                found[path] = path.stat()
        return found

    def _replication(self) -> Mapping[str, Any]:
        return self.store.status().get("replication") or {}

    def _reports_encoded_blobs(self) -> bool:
        if not self.store.is_sos:
            return True
        return (self._replication().get("encoded_blobs") or 0) == self._encoded_blobs

    def _is_settled(self) -> bool:
        layout, replication = self.store.layout, self._replication()
        members = self.store.status().get("members") or ()
        return (
            sum(member["reachable"] for member in members) == layout.nodes * layout.drives
            and replication.get("erasure") == str(layout.scheme)
            and not replication["is_indexing"]
            and replication["under_replicated_blobs"] == 0
        )

    async def _set(self, name: str, **body: object) -> None:
        """Change a cluster setting. A new cluster refuses until it has raised its feature level."""

        def attempt() -> bool:
            response = send_request(
                self.store.admin_address(),
                "POST",
                f"/cluster/{name}",
                body=body,
                root_secret_key=self.store.keys.secret_key,
            )
            if response.status != 200:
                say(f"  cannot set {name} yet: {response.body}")
            return response.status == 200

        await until(attempt, f"{name} is set")
