"""The stages of ``soak.py``: set up, load, check each feature, and delete everything."""

from __future__ import annotations

import json
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable, Mapping
from concurrent.futures import FIRST_COMPLETED, ThreadPoolExecutor, wait
from contextlib import suppress
from datetime import timedelta
from functools import partial
from hashlib import sha256
from pathlib import Path
from typing import Final

from _environment import say
from _soak_load import BUCKET, EXPIRING, MARKER, Load
from _soak_site import Site, directory_mib
from _soak_trends import JUDGED_S_MIN, judge
from benchmarks.usage import cpu_s

from sos.client import Client, Snapshot
from tests.support.cluster.drives import WAIT_S
from tests.support.cluster.mirrors import listing
from tests.support.cluster.objects import until
from tests.support.cluster.webhooks import Receiver, notify
from tests.support.s3.load_client import Credentials

_SAMPLE_S: Final = 13  # Shares no factor with the other periods, so samples meet all their phases.
_HISTORY_S: Final = 60
_SNAPSHOT_S: Final = 60
_SNAPSHOTS_KEPT: Final = 2
_BACKUP_S: Final = 90
_PROBLEMS_SHOWN: Final = 10
# What each drive of an emptied store may keep. A catalog in use preallocates about 7 MiB.
_LEFT_MIB: Final = {"blobs": 0.1, "catalog": 9, "journal": 16, "other": 1}


def run(seconds: float, rate: float, output: Path) -> int:
    """Run the soak, and return the script's exit code."""
    with (
        tempfile.TemporaryDirectory(prefix="sos-soak-") as directory,
        Receiver() as receiver,
        Site(Path(directory, "store"), 4).running(output) as store,
        Site(Path(directory, "mirror"), 1).running(output) as mirror,
    ):
        soak = _Soak(store, mirror, receiver, Path(directory, "backups"))
        soak.set_up()
        trends = judge(soak.apply_load(seconds, rate, output / "samples.json"))
        for trend in trends or ():
            soak.check(not trend.is_growth, f"levels off: {trend}")
        soak.check_snapshots()
        soak.check_objects()
        soak.check_copies()
        soak.check_events()
        soak.delete_everything()
    if trends is None:
        say(f"NOT JUDGED: too few samples to show growth, which takes {JUDGED_S_MIN // 60} minutes")
    if soak.failures:
        say("\n  ".join(["FAILED:", *soak.failures]))
        return 1
    if trends is None:
        return 3
    say("PASSED: every feature worked, every series levelled off, and the space returned")
    return 0


class _Soak:
    def __init__(self, store: Site, mirror: Site, receiver: Receiver, backups: Path) -> None:
        self.failures: list[str] = []
        self._store, self._mirror, self._receiver, self._backups = store, mirror, receiver, backups
        self._snapshots = Client(store.s3).snapshots(BUCKET)
        self._scheduled: set[str] = set()
        self._load = Load(store.machine.s3_port, self._new_session)

    def check(self, holds: object, claim: str) -> None:
        """Record a result. The run continues, so that one failure does not hide the others."""
        say(f"{'ok    ' if holds else 'FAILED'} {claim}")
        if not holds:
            self.failures.append(claim)

    def set_up(self) -> None:
        store, mirror = self._store, self._mirror
        until(lambda: store.replication().get("erasure") == "2+1", "the scheme is 2+1", WAIT_S)
        store.sos("encryption", "enable")
        store.s3.create_bucket(Bucket=BUCKET)
        user = json.loads(store.sos("user", "create", "app", "--policy", "read-write", "--json"))
        self._sts = store.client("sts", (user["access_key"], user["secret_key"]))
        self._snapshots.set_history(keep_s=_HISTORY_S)
        self._snapshots.set_schedule(every_s=_SNAPSHOT_S, keep=_SNAPSHOTS_KEPT)
        past = {"Date": "2020-01-01T00:00:00Z"}  # Objects expire at the next scan.
        rule = {"Status": "Enabled", "Filter": {"Prefix": EXPIRING}, "Expiration": past}
        store.s3.put_bucket_lifecycle_configuration(
            Bucket=BUCKET, LifecycleConfiguration={"Rules": [rule]}
        )
        store.sos("bucket", "changes", "enable", BUCKET, "--keep", "2m", "--yes")
        store.sos("webhook", "create", "soak", self._receiver.url)
        events = ["s3:ObjectCreated:*", "s3:ObjectRemoved:*", "s3:LifecycleExpiration:*"]
        notify(store.s3, BUCKET, "soak", Events=events)
        mirror.sos("mirror", "create", BUCKET, "--from", store.url)
        mirror.sos("mirror", "wait", BUCKET)
        Client(mirror.s3).snapshots(BUCKET).set_history(keep_s=_HISTORY_S)

    def apply_load(self, seconds: float, rate: float, file: Path) -> list[dict[str, float]]:
        """Return the samples. ``file`` is rewritten after each, so it survives an interruption."""
        samples: list[dict[str, float]] = []
        processes, stop = self._processes(), threading.Event()
        start, start_cpu_s, elapsed_s = time.monotonic(), cpu_s(processes.values()), 0.0
        with ThreadPoolExecutor() as pool:
            try:
                jobs = [pool.submit(self._load.run, rate, stop), pool.submit(self._back_up, stop)]
                while elapsed_s < seconds:
                    if wait(jobs, min(_SAMPLE_S, seconds - elapsed_s), FIRST_COMPLETED).done:
                        break
                    elapsed_s = time.monotonic() - start
                    samples.append({"seconds": elapsed_s, **self._sample()})
                    file.write_text(json.dumps(samples, indent=1))
                    if len(samples) % 4 == 1:
                        say(f"{_progress(samples[-1])}, {len(self._load.problems)} errors")
            finally:
                stop.set()
        for job in jobs:
            job.result()
        cores = (cpu_s(processes.values()) - start_cpu_s) / elapsed_s
        reached = self._load.counts["requests"] / elapsed_s
        self.check(reached > rate / 2, f"{reached:.1f} of {rate:g} requests/s on {cores:.2f} cores")
        self.check(self._processes() == processes, "no process restarted")
        return samples

    def check_snapshots(self) -> None:
        kept, taken = self._list_scheduled(), len(self._scheduled)
        is_recent = (
            kept and time.time() - max(one.time for one in kept).timestamp() < 2 * _SNAPSHOT_S
        )
        self.check(
            is_recent and len(kept) == _SNAPSHOTS_KEPT,
            f"the schedule took {taken} snapshots, and keeps the last {len(kept)}",
        )
        past = self._snapshots.create("past", at=timedelta(seconds=_HISTORY_S / 2))
        deleted = _digests(self._store, past.alias).keys() - self._load.digests.keys()
        self.check(deleted, f"the history returns {len(deleted)} deleted objects")

    def check_objects(self) -> None:
        load = self._load
        for kind in ("sessions", "writes", "overwrites", "deletes", "reads"):
            self.check(load.counts[kind], f"{load.counts[kind]} {kind}")
        lines = [f"{len(load.problems)} wrong responses", *load.problems[:_PROBLEMS_SHOWN]]
        self.check(not load.problems, "\n    ".join(lines))
        self.check(_digests(self._store, BUCKET) == load.digests, "the store has the last writes")
        encoded = self._store.replication()["encoded_blobs"]
        self.check(encoded, f"{encoded} blobs are erasure-coded")
        clear = []
        for path in self._store.files("*") + self._mirror.files("*"):
            with suppress(FileNotFoundError):
                if MARKER in path.read_bytes():
                    clear.append(path)
        self.check(not clear, f"{len(clear)} files on the drives hold plaintext")

    def check_copies(self) -> None:
        store, expected = self._store, self._load.digests
        self._mirror.sos("mirror", "wait", BUCKET)
        self.check(_digests(self._mirror, BUCKET) == expected, "the mirror has the last writes")
        count = self._load.counts["backups"]
        self.check(count, f"{count} backups were taken under load")
        store.sos("backup", "create", self._backups)
        store.sos("backup", "verify", self._backups)
        admin = f"--admin={store.machine.variables['SOS_ADMIN']}"
        store.sos("restore", self._backups, "--bucket", BUCKET, "--into", "restored", admin)
        self.check(_digests(store, "restored") == expected, "a backup restores the last writes")

    def check_events(self) -> None:
        counts, s3 = self._load.counts, self._store.s3
        self.check(
            _eventually(lambda: not s3.list_objects_v2(Bucket=BUCKET, Prefix=EXPIRING)["KeyCount"]),
            f"the lifecycle rule expired all {counts['expiring']} objects",
        )
        expected = {
            "ObjectCreated:Put": counts["writes"] + counts["overwrites"] + counts["expiring"],
            "ObjectRemoved:Delete": counts["deletes"],
            "LifecycleExpiration:Delete": counts["expiring"],
        }
        _eventually(lambda: self._events().total() >= sum(expected.values()))
        events = self._events()
        for name, count in expected.items():
            self.check(events[name] == count, f"the webhook got {events[name]} of {count} {name}")

    def delete_everything(self) -> None:
        sites = self._mirror, self._store
        before = self._mirror.measure_disks() | self._store.measure_disks()
        self._mirror.sos("mirror", "delete", BUCKET, "--yes")
        for site in sites:
            for bucket in site.s3.list_buckets()["Buckets"]:
                site.sos("bucket", "delete", bucket["Name"], "--force", "--yes")
        is_empty = _eventually(lambda: not any(site.files("blobs/??/*") for site in sites))
        self.check(is_empty, "no blob is left after deleting everything")
        for site in sites:
            site.sos("compact")  # These catalogs are too small for an automatic compaction.
            _eventually(partial(_has_returned_space, site))
            for name, mib in site.measure_disks().items():
                limit = _left_mib_max(site, name)
                self.check(mib <= limit, f"{name}: {before[name]:.1f} -> {mib:.1f} (limit {limit})")

    def _new_session(self) -> Credentials:
        keys = self._sts.get_session_token(DurationSeconds=900)["Credentials"]
        return Credentials(
            access_key=keys["AccessKeyId"],
            secret_key=keys["SecretAccessKey"],
            session_token=keys["SessionToken"],
        )

    def _back_up(self, stop: threading.Event) -> None:
        while not stop.wait(_BACKUP_S):
            self._store.sos("backup", "create", self._backups)
            self._store.sos("backup", "prune", self._backups, "--keep-last", "2", "--yes")
            self._load.counts["backups"] += 1

    def _list_scheduled(self) -> list[Snapshot]:
        """Leave out the snapshots that the mirror takes of its source."""
        return [one for one in self._snapshots.list() if one.name.startswith("auto-")]

    def _processes(self) -> dict[str, int]:
        return self._store.processes() | self._mirror.processes()

    def _sample(self) -> dict[str, float]:
        self._scheduled.update(one.name for one in self._list_scheduled())
        return {
            **self._store.measure(),
            **self._mirror.measure(),
            **self._load.take_latencies(),
            "backups disk_mib": directory_mib(self._backups),
        }

    def _events(self) -> Counter[str]:
        """Count the webhook's events by type, without repeated deliveries."""
        distinct = {one.headers["webhook-id"]: one for one in list(self._receiver.requests)}
        return Counter(one.record["eventName"] for one in distinct.values())


def _left_mib_max(site: Site, series: str) -> float:
    return _LEFT_MIB[series.split()[1]] * len(site.machine.drives)


def _has_returned_space(site: Site) -> bool:
    return all(mib <= _left_mib_max(site, name) for name, mib in site.measure_disks().items())


def _digests(site: Site, bucket: str) -> dict[str, bytes]:
    return {
        key: sha256(site.s3.get_object(Bucket=bucket, Key=key)["Body"].read()).digest()
        for key in listing(site.s3, bucket)
        if not key.startswith(EXPIRING)
    }


def _eventually(condition: Callable[[], bool]) -> bool:
    end = time.monotonic() + WAIT_S
    while not (holds := condition()) and time.monotonic() < end:
        time.sleep(2)
    return holds


def _progress(sample: Mapping[str, float]) -> str:
    def total(unit: str) -> int:
        return round(sum(value for name, value in sample.items() if name.endswith(unit)))

    return (
        f"{sample['seconds'] / 60:4.1f} min: summed RSS {total('memory_mib')} MiB, "
        f"{total('descriptors')} descriptors, disk {total('disk_mib')} MiB, "
        f"p95 {total('p95_ms')} ms"
    )
