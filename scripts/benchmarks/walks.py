"""The loads of the ``large_store`` scenario, each an operation that walks the store.

An operation that can take hours runs for ``--seconds``, and its figures are labelled as sampled.
"""

import base64
import hashlib
import os
import re
import signal
import time
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import closing
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import uvloop

from benchmarks import usage
from benchmarks.figures import Options
from benchmarks.fill_drives import fill_backup, hashed_key
from benchmarks.filled_store import DRIVES, FilledStore
from benchmarks.local_store import BUCKET, until
from benchmarks.walk_costs import CostMeter, Status
from sos.base.limits import INVENTORY_PERIOD_S_MAX, SCRUB_PERIOD_S_MAX
from sos.base.names.node_id import name_of
from sos.tools.checkers.bench.client import RequestFailed
from tests.support.faults.hard_disk import FLUSH_S
from tests.support.faults.slow_disks import SlowVolume

_FRAGMENTS: Final = 3
_QUIET_S: Final = 10.0
_DONE_OF_TOTAL: Final = r": ([\d,]+) of ([\d,]+) "


class Walks:
    def __init__(
        self, store: FilledStore, volumes: Sequence[SlowVolume], meter: CostMeter, options: Options
    ) -> None:
        self._store = store
        self._volumes = volumes
        self._meter = meter
        self._options = options
        self._inventory_cpu_s: float | None = None

    def start(self) -> None:
        self._ensure_running()
        self._store.admin("POST", "/cluster/raise-level")  # An older checkout may have filled it.
        self._restart()
        self._meter.end("clean start until healthy", self._store.count)
        self._observe_quiet("after a clean start")

    def election(self) -> None:
        self._ensure_running()
        term = self._depose_leader()
        self._meter.wait(
            lambda status: status["term"] > term and _is_healthy(status), "the store is healthy"
        )
        self._meter.end("election until healthy", self._store.count)
        self._observe_quiet("after an election")

    def crash(self) -> None:
        """The gateways run the comparison, so their whole CPU time is an upper bound for it."""
        store = self._store
        self._ensure_running()
        store.kill()
        self._restart()
        self._inventory_cpu_s = usage.cpu_s(usage.named(store.pids(), "sos.gateway"))
        self._meter.end("start after a kill until healthy", store.count)
        cpu_us = 1e6 * self._inventory_cpu_s / store.count / DRIVES
        self._meter.report("comparison", {"CPU µs per object and drive": cpu_us})

    def scrub(self) -> None:
        """A sample covers only files. A whole pass also checks the catalog's rows."""
        store = self._store
        self._restart()
        self._meter.begin()
        request = store.admin("POST", "/scrub")["request"]
        end_s = time.monotonic() + self._options.seconds
        nodes: list[Status] = []

        def is_done(node: Status) -> bool:
            return node["request"] == request and node["is_done"]

        def has_ended(_: Status) -> bool:
            nodes[:] = store.admin("GET", "/scrub")["nodes"]
            return all(map(is_done, nodes)) or time.monotonic() > end_s

        self._meter.wait(has_ended, "the scrub ends")
        if any(node["found"] or node["error"] for node in nodes):
            raise RequestFailed(f"the scrub found damage: {nodes}")
        files = sum(node["blobs_done"] or node["last_blobs"] for node in nodes)
        name = "scrub" if all(map(is_done, nodes)) else "scrub (sampled)"
        spent = self._meter.end(name, files / _FRAGMENTS)
        if self._inventory_cpu_s is not None and store.kind == "sos":
            scrub_cpu_s = spent.cpu_s * store.count * _FRAGMENTS / files
            cores = self._inventory_cpu_s / INVENTORY_PERIOD_S_MAX
            cores += scrub_cpu_s / SCRUB_PERIOD_S_MAX
            name = "daily inventory and monthly scrub (calculated)"
            self._meter.report(name, {"% of a core": 100 * cores})

    def lifecycle(self) -> None:
        """The rule matches only the last key, whose expiry shows that the scan has ended."""
        count = self._restart()["objects"]
        self._request("PUT", "zzz", body=b"z")
        self._start_expiry("<ObjectSizeLessThan>2</ObjectSizeLessThan>")
        self._meter.wait(lambda status: status["objects"] <= count, "the last key expires")
        self._meter.end("lifecycle scan", count)
        self._request("DELETE", query="lifecycle=")

    def verify(self) -> None:
        self._stop()
        self._run("verify of one drive", f"blobs{_DONE_OF_TOTAL}", "verify", self._store.drives[0])

    def backup(self) -> None:
        self._restart()
        with TemporaryDirectory(dir=self._options.directory.resolve()) as backup:
            self._back_up("first backup", Path(backup))

    def restore(self) -> None:
        """The backup's bodies are written directly, because copying them can take hours."""
        store = self._store
        store.stop()
        with TemporaryDirectory(dir=self._options.directory.resolve()) as directory:
            backup = Path(directory, "backup")
            uvloop.run(fill_backup(backup, store.drives[0]))
            self._restart()
            self._back_up("backup without new bodies", backup)
            store.stop()
            drives = [f"--data={directory}/d{number}" for number in range(DRIVES)]
            self._run("restore", f"restoring{_DONE_OF_TOTAL}blobs", "restore", backup, *drives)

    def expiry(self) -> None:
        """The rule covers a sixteenth of the keys, so that the later loads have objects."""
        self._store.mark_changed()
        count = self._restart()["objects"]
        due = sum(hashed_key(number).startswith("upload/f") for number in range(self._store.count))
        self._start_expiry("<Prefix>upload/f</Prefix>")
        self._sample("lifecycle expiry", lambda status: count - status["objects"], due)
        self._request("DELETE", query="lifecycle=")

    def deletion(self) -> None:
        self._store.mark_changed()
        count = self._restart()["objects"]
        with self._store.command("bucket", "delete", BUCKET, "--force"):
            self._sample("bucket deletion", lambda status: count - status["objects"], count // 8)

    def rebalance(self) -> None:
        store = self._store
        store.mark_changed()
        count = self._ensure_running()["blobs"]
        self._stop()
        store.drives.append(store.directory / f"n{DRIVES}")
        self._start_with_empty(store.drives[-1])
        moved = partial(_fragments_of, f"d{DRIVES + 1}")
        self._meter.wait(moved, "the added drive has a fragment")
        self._meter.end("start with an added drive until its first fragment", count)
        self._sample("rebalancing", moved, count // 4, unit="fragment")

    def rebuild(self) -> None:
        """After ``rebalance``, the fifth drive also receives fragments."""
        store = self._store
        store.mark_changed()
        before = self._ensure_running()
        self._stop()
        old = next(member for member in before["members"] if member["name"] == f"d{DRIVES}")

        def has_begun(status: Status) -> bool:
            is_replaced = all(member["node"] != old["node"] for member in status["members"])
            return is_replaced and _fragments_of(old["name"], status) > 0

        def rebuilt(status: Status) -> int:
            missing = status["replication"]["under_replicated_blobs"]
            return 0 if missing is None else old["replica_count"] - missing

        drive = store.drives[DRIVES - 1]
        if self._volumes:
            self._volumes[-1].replace()
        else:
            drive.rename(store.directory / "replaced")
        self._start_with_empty(drive)
        self._meter.wait(has_begun, "the replaced drive has a fragment")
        self._meter.end("start with a replaced drive until its first fragment", before["blobs"])
        self._sample("rebuild", rebuilt, old["replica_count"], unit="fragment")

    def _stop(self) -> None:
        """Stop, and drop the catalogs from the page cache. Modelled disks lose all their cache."""
        self._store.stop()
        for volume in self._volumes:
            volume.set_flush_s(None)
            volume.unmount()
            volume.mount()
            volume.set_flush_s(FLUSH_S)
        for path in self._store.directory.glob("n*/catalog/*/data.mdb"):
            with path.open("rb") as file:
                os.fsync(file)
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)

    def _restart(self) -> Status:
        """A restart also ends the last load's work, and postpones the routine walks."""
        self._stop()
        return self._ensure_running()

    def _ensure_running(self) -> Status:
        if not self._store.pids():
            self._store.start()
        self._meter.begin()
        return self._meter.wait(_is_healthy, "the store is healthy")

    def _start_with_empty(self, drive: Path) -> None:
        drive.mkdir(exist_ok=True)
        (drive / "use-this-drive").touch()
        self._store.start()
        self._meter.begin()

    def _depose_leader(self) -> int:
        """Freeze the leader's core until another drive leads, and return the old term."""
        store = self._store
        status = self._meter.wait(_is_healthy, "the store is healthy")
        (node,) = usage.named(store.pids(), f"sos.{name_of(status['leader'])}")
        (core,) = usage.named(usage.process_tree(node), "sos.core")
        self._meter.begin()
        with store.local.log_path(0).open("rb") as log:  # The frozen drive could delay a status.
            log.seek(0, os.SEEK_END)
            os.kill(core, signal.SIGSTOP)
            try:
                uvloop.run(until(lambda: b'"self_leads": true' in log.read(), "a drive leads"))
            finally:
                os.kill(core, signal.SIGCONT)
        return status["term"]

    def _observe_quiet(self, when: str) -> None:
        """Show a walk that goes on although the store is healthy."""
        before = self._meter.counters()
        time.sleep(_QUIET_S)
        cores = (self._meter.counters().cpu_s - before.cpu_s) / _QUIET_S
        self._meter.report(f"{_QUIET_S:.0f} s {when}", {"% of a core": 100 * cores})

    def _start_expiry(self, condition: str) -> None:
        """A new leader applies the rules at once. The old one would wait for up to an hour."""
        body = (
            f"<LifecycleConfiguration><Rule><Status>Enabled</Status><Filter>{condition}</Filter>"
            "<Expiration><Date>2020-01-01T00:00:00Z</Date></Expiration>"
            "</Rule></LifecycleConfiguration>"
        )
        self._request("PUT", query="lifecycle=", body=body.encode())
        self._depose_leader()

    def _request(self, method: str, key: str = "", *, query: str = "", body: bytes = b"") -> None:
        headers = (("content-md5", base64.b64encode(hashlib.md5(body).digest()).decode()),)

        async def send() -> None:
            with closing(self._store.local.client()) as client:
                await client.request(method, key, query=query, body=body, headers=headers)

        uvloop.run(send())

    def _sample(
        self, name: str, done: Callable[[Status], int], limit: int, *, unit: str = "object"
    ) -> None:
        """Measure from the first progress, until the time is up or ``limit`` units are done."""
        first = done(self._meter.wait(lambda status: done(status) > 0, f"the {name} begins"))
        self._meter.begin()
        end_s = time.monotonic() + self._options.seconds
        last = self._meter.wait(
            lambda status: done(status) >= limit or time.monotonic() > end_s, f"the {name} ends"
        )
        self._meter.end(f"{name} (sampled)", done(last) - first, unit)

    def _back_up(self, name: str, backup: Path) -> None:
        progress = f"copying data{_DONE_OF_TOTAL}blobs"
        self._run(name, progress, "backup", "create", backup, "--no-encryption")

    def _run(self, name: str, progress: str, *arguments: object) -> None:
        """Measure a command until it reaches the bodies, and then sample their ``progress``."""
        count = self._store.count
        first_share = None
        end_s = 0.0
        last_lines: deque[str] = deque(maxlen=5)
        self._meter.begin()
        with self._store.command(*arguments) as process:
            for line in process.stdout:
                last_lines.append(line)
                self._meter.poll()
                if not (match := re.search(progress, line)):
                    continue
                done, total = (int(text.replace(",", "")) for text in match.groups())
                if done == total:
                    continue
                if first_share is None:
                    first_share = done / total
                    end_s = time.monotonic() + self._options.seconds
                    self._meter.end(f"{name}, catalog", count)
                elif time.monotonic() > end_s and done / total > first_share:
                    sampled = count * (done / total - first_share)
                    self._meter.end(f"{name}, bodies (sampled)", sampled)
                    return
            if process.wait() not in (0, 3):  # One drive alone is no complete copy.
                raise RequestFailed(f"the {name} failed: {''.join(last_lines)}")
        if first_share is None:
            self._meter.end(name, count)
        else:
            self._meter.end(f"{name}, bodies", count * (1 - first_share))


def _is_healthy(status: Status) -> bool:
    return status["health"] == "healthy" and all(member["in_sync"] for member in status["members"])


def _fragments_of(name: str, status: Status) -> int:
    members = status["members"]
    return sum(member["replica_count"] or 0 for member in members if member["name"] == name)


LOADS: Final = {
    load.__name__: load
    for load in (
        *(Walks.start, Walks.election, Walks.crash, Walks.scrub, Walks.lifecycle, Walks.verify),
        *(Walks.backup, Walks.restore, Walks.expiry, Walks.deletion),
        *(Walks.rebalance, Walks.rebuild),
    )
}
