"""The backup and import scenarios of ``bench.py``, with `rclone copy` as their baseline.

A backup covers a whole cluster, so each data set gets three new nodes. Times are those of whole
commands, including their start. The timed backups are encrypted and synced; rclone does neither.
"""

import asyncio
import hashlib
import os
import random
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import islice
from pathlib import Path
from typing import Final

from _environment import ROOT, say

from benchmarks.figures import Figures, Options
from benchmarks.usage import anonymous_mib
from sos.base.limits import KIB, MIB
from sos.net.address import Address
from sos.service.ingest.messages import CHANGES_MAX, NewBucket, NewVersion
from sos.shared.origins import origin_of
from sos.tools.transfer.bulk_client import BulkClient
from sos.tools.transfer.ingest_client import IngestClient
from tests.support.cluster import backups
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster
from tests.support.s3.load_client import Connection, Credentials
from tests.support.s3.minio import PROGRAM, Store, serve_minio

_SOS: Final = (sys.executable, "-m", "sos")
# With its default of four transfers, rclone would be an easier baseline.
_RCLONE: Final = (PROGRAM.with_name("rclone"), "copy", "--transfers=16", "--checkers=16")
_KEYS: Final = Credentials(access_key=ROOT_ACCESS_KEY, secret_key=ROOT_SECRET_KEY)
_SAMPLE_S: Final = 0.05


@dataclass(frozen=True, slots=True, kw_only=True)
class Cost:
    seconds: float
    peak_mib: float  # The command's anonymous memory. Mapped files are page cache.
    added_mib: float  # The most that one node's anonymous memory grew.


def measure_command(
    cluster: Cluster,
    *command: object,
    variables: Mapping[str, str] | None = None,
    tree: Path = ROOT,
) -> Cost:
    """Run a command that must succeed, and sample its memory and that of the nodes."""
    nodes = [list(node.children().values()) for node in cluster.nodes]
    before = [anonymous_mib(pids) for pids in nodes]
    peak_mib = added_mib = 0.0
    os.sync()  # The previous command's dirty pages must not slow this one.
    start = time.perf_counter()
    with (
        tempfile.TemporaryFile("w+") as log,
        subprocess.Popen(
            list(map(str, command)),
            cwd=tree,
            env=backups.environment(variables),
            stdout=log,
            stderr=log,
        ) as process,
    ):
        while process.poll() is None:
            peak_mib = max(peak_mib, anonymous_mib([process.pid]))
            for pids, was in zip(nodes, before, strict=True):
                added_mib = max(added_mib, anonymous_mib(pids) - was)
            time.sleep(_SAMPLE_S)
        log.seek(0)
        assert process.returncode == 0, (command, log.read()[-2000:])
    return Cost(seconds=time.perf_counter() - start, peak_mib=peak_mib, added_mib=added_mib)


def _add_memory(figures: Figures, name: str, cost: Cost) -> None:
    figures.add(f"{name}: peak memory of the command", cost.peak_mib, "MiB")
    figures.add(f"{name}: memory added, worst node", cost.added_mib, "MiB")


@contextmanager
def new_cluster(parent: Path, count: int = 3) -> Iterator[Cluster]:
    with (
        tempfile.TemporaryDirectory(dir=parent) as directory,
        Cluster(Path(directory), count=count, test_mode=False) as cluster,
    ):
        cluster.start()
        yield cluster


def rclone_remote(
    remote: str, provider: str, url: str, access_key: str, secret_key: str
) -> dict[str, str]:
    """Return the variables that define an rclone remote, and ignore the user's configuration."""
    prefix = f"RCLONE_CONFIG_{remote.upper()}"
    return {
        "RCLONE_CONFIG": os.devnull,
        f"{prefix}_TYPE": "s3",
        f"{prefix}_PROVIDER": provider,
        f"{prefix}_ENDPOINT": url,
        f"{prefix}_ACCESS_KEY_ID": access_key,
        f"{prefix}_SECRET_ACCESS_KEY": secret_key,
    }


def _remotes(cluster: Cluster, minio: Store) -> dict[str, str]:
    url = cluster.nodes[0].endpoint
    return {
        **rclone_remote("sos", "Other", url, ROOT_ACCESS_KEY, ROOT_SECRET_KEY),
        **rclone_remote("minio", "Minio", minio.endpoint, minio.access_key, minio.secret_key),
    }


def _back_up_and_restore(figures: Figures, cluster: Cluster, label: str) -> Path:
    """Measure memory, and return the destination.

    The backup is not encrypted, because the memory of the key derivation would hide any growth.
    """
    destination, data = cluster.directory / "unencrypted", cluster.directory / "restored"
    cost = _back_up_unencrypted(cluster, destination)
    _add_memory(figures, f"backup of {label}", cost)
    restore = (*_SOS, "restore", destination, "--data", data)
    cost = measure_command(cluster, *restore, variables={"SOS_BACKUP_PASSPHRASE": ""})
    figures.add(f"restore of {label}", cost.seconds, "s")
    figures.add(f"restore of {label}: peak memory of the command", cost.peak_mib, "MiB")
    shutil.rmtree(data)
    return destination


def _back_up_unencrypted(cluster: Cluster, destination: Path) -> Cost:
    create = (*_SOS, "backup", "create", destination, *backups.admin(cluster.nodes[0]))
    return measure_command(
        cluster, *create, "--no-encryption", variables={"SOS_BACKUP_PASSPHRASE": ""}
    )


def _compare_with_rclone(figures: Figures, parent: Path, count: int, size_bytes: int) -> None:
    """Import objects from MinIO and back them up, then make the same copies with rclone."""
    is_small = size_bytes < MIB
    size = f"{size_bytes // KIB} KiB" if is_small else f"{size_bytes // MIB} MiB"
    label = f"{count:,} x {size}"
    say(f"  {label}")
    with new_cluster(parent) as cluster, serve_minio(cluster.directory / "minio") as minio:
        home, admin = cluster.directory, backups.admin(cluster.nodes[0])

        def rclone(source: object, target: object) -> Cost:
            return measure_command(
                cluster, *_RCLONE, source, target, variables=_remotes(cluster, minio)
            )

        (home / "files").mkdir()
        for number in range(count):
            with (home / "files" / f"{number:08d}").open("wb") as file:
                for start in range(0, size_bytes, MIB):
                    file.write(random.randbytes(min(MIB, size_bytes - start)))
        rclone(home / "files", "minio:objects")
        shutil.rmtree(home / "files")

        source = ("--from", minio.endpoint)
        imported = measure_command(
            cluster, *_SOS, "import", *source, *admin, variables=minio.variables
        )
        cluster.wait_in_sync(deadline_s=300)
        backup = measure_command(cluster, *_SOS, "backup", "create", home / "encrypted", *admin)
        shutil.rmtree(home / "encrypted")
        shutil.rmtree(_back_up_and_restore(figures, cluster, label))
        _add_memory(figures, f"import of {label}", imported)
        copied_out = rclone("sos:objects", home / "files")
        shutil.rmtree(home / "files")
        copied_in = rclone("minio:objects", "sos:copied")

    amount, unit = (count, "/s") if is_small else (count * size_bytes / MIB, "MiB/s")
    for name, ours, baseline in (("backup", backup, copied_out), ("import", imported, copied_in)):
        figures.add(f"{name} of {label}", amount / ours.seconds, unit)
        figures.add(f"{name} of {label}: rclone copy", amount / baseline.seconds, unit)
        figures.add(f"{name} of {label}: speed over rclone", baseline.seconds / ours.seconds, "x")


async def fill(cluster: Cluster, buckets: Mapping[str, int]) -> None:
    """Store objects of 1 KiB through the ingest routes, which is much faster than PUTs."""
    leader = cluster.leader()
    address = Address(host=leader.host, port=leader.admin_port)

    def new_object(number: int) -> tuple[NewVersion, bytes]:
        body = random.randbytes(KIB)
        version = NewVersion(
            key=f"{number:08d}",
            origin=origin_of(number),
            follows=None,
            modified_ms=time.time_ns() // 1_000_000,
            is_null=True,
            size_bytes=len(body),
            etag=hashlib.md5(body).hexdigest(),
        )
        return version, body

    async def store(ingest: IngestClient, bucket: str, numbers: Iterator[int]) -> None:
        while batch := [new_object(number) for number in islice(numbers, CHANGES_MAX)]:
            failed = [outcome for outcome in await ingest.store(bucket, batch) if not outcome.is_ok]
            assert not failed, failed[0]

    async with BulkClient(address, ROOT_SECRET_KEY) as bulk:
        ingest = IngestClient(bulk)
        for bucket, count in buckets.items():
            assert (await ingest.create_bucket(NewBucket(name=bucket))).is_ok
            numbers = iter(range(count))
            await asyncio.gather(*(store(ingest, bucket, numbers) for _ in range(3)))


async def _overwrite(cluster: Cluster, paths: Sequence[str]) -> None:
    async def write(share: Sequence[str]) -> None:
        connection = Connection("127.0.0.1", cluster.nodes[0].s3_port, _KEYS)
        for path in share:
            answer = await connection.request("PUT", path, body=random.randbytes(KIB))
            assert answer.status == 200, answer
        connection.close()

    await asyncio.gather(*(write(paths[start::16]) for start in range(16)))


def _file_sizes(directory: Path) -> dict[Path, int]:
    return {path: path.stat().st_size for path in directory.rglob("*") if path.is_file()}


def _measure_incremental(figures: Figures, parent: Path, count: int) -> None:
    """Back up many objects, overwrite a random 1% of them, and back them up again."""
    label, imported_count = f"{count:,} x 1 KiB", count // 8
    say(f"  {label}")
    buckets = {"few": imported_count, "many": count - imported_count}
    paths = [f"/{name}/{n:08d}" for name, total in buckets.items() for n in range(total)]
    with new_cluster(parent) as cluster:
        asyncio.run(fill(cluster, buckets))
        destination = _back_up_and_restore(figures, cluster, label)
        first = _file_sizes(destination)
        asyncio.run(_overwrite(cluster, random.sample(paths, count // 100)))
        cost = _back_up_unencrypted(cluster, destination)
        added = sum(size for path, size in _file_sizes(destination).items() if path not in first)
        name = f"backup after 1% of {label} changed"
        figures.add(f"backup of {label}: written", sum(first.values()) / MIB, "MiB")
        figures.add(name, cost.seconds, "s")
        figures.add(
            f"{name}: share of the first one's bytes", added / sum(first.values()) * 100, "%"
        )
        _add_memory(figures, name, cost)
        with new_cluster(parent) as target:
            source = ("--from", cluster.nodes[0].endpoint, "--bucket", "few")
            cost = measure_command(
                target, *_SOS, "import", *source, *backups.admin(target.nodes[0])
            )
        _add_memory(figures, f"import of {imported_count:,} x 1 KiB", cost)


def measure(figures: Figures, options: Options) -> None:
    """Measure speed against rclone, the size of an incremental backup, and memory."""
    directory, scale = options.directory, options.scale
    if not PROGRAM.exists():
        figures.problems.append(
            "backup needs MinIO and rclone: run python3 scripts/clients.py --install"
        )
        return
    for _ in range(options.runs):
        _compare_with_rclone(figures, directory, max(50, int(5000 * scale)), 4 * KIB)
        _compare_with_rclone(figures, directory, max(2, int(96 * scale)), 16 * MIB)
        _compare_with_rclone(figures, directory, 1, max(17, int(512 * scale)) * MIB)
    _measure_incremental(figures, directory, max(400, int(200_000 * scale)))
