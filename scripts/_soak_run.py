"""The stages of ``soak.py``: set up, load, check each feature, and delete everything."""

import json
import multiprocessing
import os
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import FIRST_COMPLETED, ProcessPoolExecutor, ThreadPoolExecutor, wait
from contextlib import suppress
from datetime import timedelta
from functools import partial
from hashlib import sha256
from pathlib import Path
from typing import Final

from _environment import say
from _soak_bounds import BACKUPS_KEPT, DRIVES, Sample, emptied_bounds
from _soak_load import BUCKET, EXPIRING, MARKER, Load
from _soak_site import Site, directory_mib
from _soak_trends import FEED_S, JUDGED_S_MIN, judge, peaks
from benchmarks.usage import cpu_s

from sos.client import Client, Snapshot
from tests.support.cluster.drives import WAIT_S
from tests.support.cluster.mirrors import listing
from tests.support.cluster.objects import until
from tests.support.cluster.webhooks import Received, Receiver, notify
from tests.support.s3.load_client import Credentials

_SAMPLE_S: Final = 13  # Shares no factor with the other periods, so samples meet all their phases.
_HISTORY_S: Final = 60
_SNAPSHOT_S: Final = 60
_SNAPSHOTS_KEPT: Final = 2
_BACKUP_S: Final = 90
_PROBLEMS_SHOWN: Final = 10


def run(seconds: float, rate: float, output: Path) -> int:
    """Run the soak, and return the script's exit code."""
    with (
        tempfile.TemporaryDirectory(prefix="sos-soak-") as directory,
        Receiver() as receiver,
        # Counting rows in this process would add to the latencies of the load.
        ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as scanner,
        Site(Path(directory, "store"), output, scanner) as store,
        Site(Path(directory, "mirror"), output, scanner) as mirror,
    ):
        soak = _Soak(store, mirror, receiver, Path(directory, "backups"))
        soak.set_up()
        samples = soak.apply_load(seconds, rate, output / "samples.json")
        for peak in peaks(samples):
            soak.check(peak.share <= 1, f"within its bound: {peak}")
        trends = judge(samples)
        for trend in trends or ():
            if trend.before or trend.after:  # Most tables stay empty.
                soak.check(not trend.is_growth, f"levels off: {trend}")
        soak.check_snapshots()
        soak.check_objects()
        soak.check_copies()
        store.restart()  # A new leader applies the lifecycle rules at once.
        soak.check_events()
        soak.delete_everything()
    if trends is None:
        say(f"NOT JUDGED: too few samples to show growth, which takes {JUDGED_S_MIN // 60} minutes")
    if soak.failures:
        say("\n  ".join(["FAILED:", *soak.failures]))
        return 1
    if trends is None:
        return 3
    say("PASSED: every feature worked, nothing grew beyond its limit, and the space returned")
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
        store.sos("bucket", "changes", "enable", BUCKET, "--keep", f"{FEED_S}s", "--yes")
        store.sos("webhook", "create", "soak", self._receiver.url)
        events = ["s3:ObjectCreated:*", "s3:ObjectRemoved:*", "s3:LifecycleExpiration:*"]
        notify(store.s3, BUCKET, "soak", Events=events)
        mirror.sos("mirror", "create", BUCKET, "--from", store.url)
        mirror.sos("mirror", "wait", BUCKET)
        Client(mirror.s3).snapshots(BUCKET).set_history(keep_s=_HISTORY_S)

    def apply_load(self, seconds: float, rate: float, file: Path) -> list[dict[str, float]]:
        """Return the samples. ``file`` is rewritten after each, so it survives an interruption."""
        samples: list[dict[str, float]] = []
        lines: list[str] = []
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
                    if len(samples) > 1:
                        samples[-1] |= _cpu_per_request(*samples[-2:])
                    lines.append(json.dumps(samples[-1]))
                    file.write_text("[" + ",\n".join(lines) + "]\n")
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
        _eventually(lambda: len(self._deliveries()) >= sum(expected.values()), FEED_S)
        events = Counter(request.record["eventName"] for request in self._deliveries())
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
            _eventually(partial(self._compact, site))
            for name, mib, limit in self._space_left(site):
                sizes = f"{before[name]:.1f} -> {mib:.1f} (limit {limit:.1f})"
                self.check(mib <= limit, f"{name}: {sizes}")

    def _compact(self, site: Site) -> bool:
        """Return whether the space is back. A deleted bucket's history goes in the background."""
        site.sos("compact")
        return all(mib <= limit for _, mib, limit in self._space_left(site))

    def _space_left(self, site: Site) -> list[tuple[str, float, float]]:
        sample = site.measure_disks() | self._load.totals()
        limits = emptied_bounds(site.name, sample)
        return [(name, sample[name], limit) for name, limit in limits.items()]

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
            self._store.sos(
                "backup", "prune", self._backups, f"--keep-last={BACKUPS_KEPT}", "--yes"
            )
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
            **self._load.totals(),
            "machine runnable count": os.getloadavg()[0],
            "backups disk_mib": directory_mib(self._backups),
        }

    def _deliveries(self) -> list[Received]:
        """Return the webhook's requests, without repeated deliveries."""
        requests = list(self._receiver.requests)
        return list({request.headers["webhook-id"]: request for request in requests}.values())


def _cpu_per_request(previous: Sample, sample: Sample) -> dict[str, float]:
    """Other work on the machine changes this much less than it changes the latencies."""
    requests = max(1, sample["load requests count"] - previous["load requests count"])
    found = {}
    for site in DRIVES:
        names = [name for name in sample if name.startswith(site) and name.endswith("cpu_s")]
        used_s = sum(sample[name] - previous.get(name, 0) for name in names)
        found[f"{site} request cpu_ms"] = 1000 * used_s / requests
    return found


def _digests(site: Site, bucket: str) -> dict[str, bytes]:
    return {
        key: sha256(site.s3.get_object(Bucket=bucket, Key=key)["Body"].read()).digest()
        for key in listing(site.s3, bucket)
        if not key.startswith(EXPIRING)
    }


def _eventually(condition: Callable[[], bool], wait_s: float = WAIT_S) -> bool:
    end = time.monotonic() + wait_s
    while not (holds := condition()) and time.monotonic() < end:
        time.sleep(2)
    return holds


def _progress(sample: Sample) -> str:
    def total(unit: str) -> int:
        return round(sum(value for name, value in sample.items() if name.endswith(unit)))

    return (
        f"{sample['seconds'] / 60:4.1f} min: summed RSS {total('memory_mib')} MiB, "
        f"{total('descriptors')} descriptors, disk {total('disk_mib')} MiB, "
        f"p95 {total('p95_ms')} ms"
    )
