"""`sos verify DIR` reports every kind of damage in a stopped node's directory, read-only."""

import hashlib
import json
import mmap
import os
import re
import shutil
import subprocess
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import lmdb
import pytest

from sos.blob.store.layout import blob_path
from sos.catalog.schema import keys
from sos.catalog.schema.model import BlobId
from sos.tools.checkers.verify.directory import NotVerifiable, verify_directory
from sos.tools.checkers.verify.findings import FINDINGS_MAX, Progress
from tests.support.cluster.membership import run_sos
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.objects import (
    BUCKET,
    KIB,
    MIB,
    blob_of,
    catalog_view,
    content,
    delete_ok,
    make_bucket,
    put_ok,
)
from tests.support.faults.capabilities import needs
from tests.support.faults.pages import free_number
from tests.support.faults.volumes import Volume


@dataclass(frozen=True, slots=True, kw_only=True)
class Stopped:
    """A node's directory after a clean stop, and the ids of some of its contents."""

    data: Path
    blobs: tuple[BlobId, BlobId]
    inline_row: bytes
    running: str  # The command's output while the node was running.
    running_code: int


def _run(path: Path, *flags: str, prefix: tuple[str, ...] = ()) -> subprocess.CompletedProcess[str]:
    return run_sos("verify", str(path), *flags, prefix=prefix)


@pytest.fixture(scope="module")
def stopped(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Stopped]:
    """A single node that stored objects of every kind and then stopped."""
    environment = {"SOS_TEST_JOURNAL_SEGMENT_BYTES": str(2 * MIB)}
    directory = tmp_path_factory.mktemp("verify")
    with Cluster(directory, count=1, environment=environment) as cluster:
        cluster.start()
        (node,) = cluster.nodes
        make_bucket(node)
        put_ok(node, "small", b"inline")
        put_ok(node, "d" * 900, b"a long key")
        put_ok(node, "one", content("one", 3 * MIB))
        put_ok(node, "two", content("two", 3 * MIB))
        put_ok(node, "three", content("three", 20 * KIB))
        for number in range(40):
            put_ok(node, f"many-{number}", content("many", 8 * KIB))
        delete_ok(node, "many-7")
        with catalog_view(node) as view:
            bucket = view.bucket(BUCKET)
            assert bucket is not None
            record = view.object(bucket.bucket_id, "small")
            assert record is not None
            assert record.blob is not None
            inline_row = keys.inline_key(record.blob)
        blobs = blob_of(node, "one"), blob_of(node, "two")
        reported = _run(node.data)
        assert cluster.stop_node(node) == 0
        yield Stopped(
            data=node.data,
            blobs=blobs,
            inline_row=inline_row,
            running=reported.stderr + reported.stdout,
            running_code=reported.returncode,
        )


def _tree_state(path: Path) -> dict[str, Any]:
    """Return the metadata and digest of every file and directory, to detect any write."""
    found: dict[str, Any] = {}
    for entry in sorted([path, *path.rglob("*")]):
        stat = entry.stat()
        digest = hashlib.sha256(entry.read_bytes()).hexdigest() if entry.is_file() else ""
        found[str(entry.relative_to(path))] = (
            *(stat.st_mtime_ns, stat.st_ctime_ns, stat.st_size, stat.st_mode, stat.st_ino),
            digest,
        )
    return found


def test_healthy_directory_is_clean_and_unchanged(stopped: Stopped) -> None:
    """The command exits with 0. On a running node, it exits with 2 and a one-line message."""
    before = _tree_state(stopped.data)

    done = _run(stopped.data, "--json")

    assert done.returncode == 0, done.stdout
    document = json.loads(done.stdout)
    assert document["clean"]
    assert document["findings"] == []
    assert document["checked"]["replicas"] == 3
    assert document["checked"]["applied_index"] == document["checked"]["journal_last"]
    assert _tree_state(stopped.data) == before
    assert stopped.running_code == 2
    assert "in use by a running node, or another command" in stopped.running
    assert len(stopped.running.splitlines()) == 1


def test_progress_is_reported(stopped: Stopped) -> None:
    """A terabyte takes long to verify, and most of that time is spent on blobs."""
    reported: list[Progress] = []

    verify_directory(stopped.data, on_progress=reported.append)

    assert list(dict.fromkeys(progress.part for progress in reported)) == ["catalog", "blobs"]
    blobs = [progress.done for progress in reported if progress.part == "blobs"]
    assert len(blobs) == 3
    assert blobs == sorted(set(blobs))
    assert blobs[-1] == reported[-1].total > 6 * MIB


# --- damage ---------------------------------------------------------------------------------------
def _flip(path: Path, offset: int) -> None:
    with path.open("r+b") as file:
        file.seek(offset, os.SEEK_END if offset < 0 else os.SEEK_SET)
        byte = file.read(1)[0]
        file.seek(-1, os.SEEK_CUR)
        file.write(bytes([byte ^ 0x10]))


def _blob(data: Path, stopped: Stopped, number: int = 0) -> Path:
    return Path(blob_path(str(data / "blobs"), stopped.blobs[number]))


def _swap(data: Path, stopped: Stopped) -> None:
    first, second = _blob(data, stopped, 0), _blob(data, stopped, 1)
    content_of_first = first.read_bytes()
    first.write_bytes(second.read_bytes())
    second.write_bytes(content_of_first)


def _segments(data: Path) -> list[Path]:
    return sorted((data / "journal").glob("*.seg"))


def _database(data: Path) -> Path:
    return next((data / "catalog").glob("*/data.mdb"))


def _corrupt_row(data: Path, row_key: bytes) -> None:
    """Flip a bit in a row without updating its checksum, as a faulty disk would."""
    environment = lmdb.open(str(_database(data).parent), map_size=1 << 40)
    with environment.begin(write=True) as transaction:
        value = bytearray(transaction.get(row_key) or b"")
        value[-1] ^= 1
        transaction.put(row_key, bytes(value))
    environment.close()


def _drop_row(data: Path, row_key: bytes) -> None:
    environment = lmdb.open(str(_database(data).parent), map_size=1 << 40)
    with environment.begin(write=True) as transaction:
        assert transaction.delete(row_key)
    environment.close()


def _zero_pages(data: Path) -> None:
    with _database(data).open("r+b") as file:
        file.seek(8 * 4096)
        file.write(bytes(24 * 4096))


def _unreadable(file: Path) -> None:
    """Make reads of the file fail, as a bad sector would."""
    file.unlink(missing_ok=True)
    file.mkdir()


def _unlisted(directory: Path) -> None:
    shutil.rmtree(directory)
    directory.touch()


Damage = Callable[[Path, Stopped], object]
# Each case has the damage to inflict, the part that reports it, and a fragment of the finding.
DAMAGES: dict[str, tuple[Damage, str, str]] = {
    "blob flipped": (lambda d, s: _flip(_blob(d, s), MIB + 7), "blobs", "block 1 fails"),
    "blob's end flipped": (lambda d, s: _flip(_blob(d, s), -1), "blobs", "footer"),
    "blob cut": (lambda d, s: os.truncate(_blob(d, s), MIB), "blobs", "no footer"),
    "blob gone": (lambda d, s: _blob(d, s).unlink(), "blobs", "missing"),
    "blobs swapped": (_swap, "blobs", "the file holds blob"),
    "journal flipped": (lambda d, _: _flip(_segments(d)[0], 3000), "journal", "damaged"),
    "journal cut": (lambda d, _: os.truncate(_segments(d)[-1], 5000), "journal", "short"),
    "segment gone": (lambda d, _: _segments(d)[-1].unlink(), "journal", ""),
    "vote flipped": (lambda d, _: _flip(d / "journal" / "vote", 20), "journal", "vote"),
    "vote gone": (lambda d, _: (d / "journal" / "vote").unlink(), "journal", "vote"),
    "record flipped": (lambda d, s: _corrupt_row(d, s.inline_row), "catalog", "inline_bodies"),
    "record gone": (lambda d, s: _drop_row(d, s.inline_row), "catalog", "has no row"),
    "catalog cut": (lambda d, _: os.truncate(_database(d), 3 * 4096), "catalog", ""),
    "pages zeroed": (lambda d, _: _zero_pages(d), "catalog", ""),
    "free page flipped": (
        lambda d, _: _flip(_database(d), free_number(_database(d))),
        "catalog",
        "page",
    ),
    "catalog gone": (lambda d, _: (d / "catalog" / "current").unlink(), "catalog", "missing"),
    "identity flipped": (lambda d, _: _flip(d / "identity", 30), "identity", "damaged"),
    "peers unreadable": (lambda d, _: _unreadable(d / "peers"), "identity", "peers: cannot"),
    "note unreadable": (lambda d, _: _unreadable(d / "damaged"), "identity", "damaged: cannot"),
    "blobs unlisted": (lambda d, _: _unlisted(d / "blobs" / "00"), "blobs", "00: cannot"),
    "mark gone": (lambda d, _: (d / "blobs" / "incarnation").unlink(), "identity", "incarnation"),
}


# A run takes half a second and the parts are checked independently, so several cases share a run.
GROUPS = (
    ("blob flipped", "journal flipped", "mark gone"),
    ("blob cut", "journal cut", "free page flipped"),
    ("blob gone", "segment gone"),
    ("blobs swapped", "vote flipped"),
    ("record flipped", "vote gone"),
    ("record gone", "peers unreadable", "note unreadable"),
    ("catalog cut", "blobs unlisted"),
    ("pages zeroed",),
    ("catalog gone",),
    ("identity flipped", "blob's end flipped"),
)
assert sorted(name for group in GROUPS for name in group) == sorted(DAMAGES)


@pytest.mark.parametrize("group", GROUPS, ids=", ".join)
def test_damage_is_reported(stopped: Stopped, tmp_path: Path, group: tuple[str, ...]) -> None:
    """Each case gives a one-line finding that names the part, and the directory is unchanged."""
    data = tmp_path / "copy"
    shutil.copytree(stopped.data, data, ignore=shutil.ignore_patterns("*.sock"))
    for name in group:
        DAMAGES[name][0](data, stopped)
    before = _tree_state(data)

    report = verify_directory(data)

    assert not report.is_clean
    damaged = [finding for finding in report.findings if finding.is_damage]
    for name in group:
        _, part, fragment = DAMAGES[name]
        assert any(f.part == part and fragment in f.line() for f in damaged), (
            name,
            report.findings,
        )
    assert all("\n" not in finding.line() for finding in damaged)
    assert _tree_state(data) == before


@needs("power")
def test_corruption_is_found_despite_the_page_cache(stopped: Stopped, tmp_path: Path) -> None:
    """Right after a stop, the page cache still holds intact copies of all pages."""
    volume = Volume(image=tmp_path / "image", target=tmp_path / "disk", size_bytes=128 * MIB)
    volume.make()
    try:
        data = volume.target / "copy"
        shutil.copytree(stopped.data, data, ignore=shutil.ignore_patterns("*.sock"))
        volume.sync()
        with volume.image.open("r+b") as file, mmap.mmap(file.fileno(), 0) as image:
            # Corrupt an inline body both in its catalog row and in its log entry.
            for at in [found.start() for found in re.finditer(b"a long key", image)]:
                image[at] ^= 1

        report = verify_directory(data)

        assert {f.part for f in report.findings if f.is_damage} == {"catalog", "journal"}
    finally:
        volume.unmount()


def test_harmless_findings_are_notes(stopped: Stopped, tmp_path: Path) -> None:
    """A copied directory, an unfinished upload and a stray file are noted, but are not damage."""
    data = tmp_path / "copy"
    shutil.copytree(stopped.data, data, ignore=shutil.ignore_patterns("*.sock"))
    source = _blob(data, stopped)
    shutil.copy(source, source.with_name("f" * 30 + source.name[-2:]))
    (data / "blobs" / "00" / "notes.txt").write_text("of a person")

    report = verify_directory(data)

    assert report.is_clean, report.findings
    notes = " ".join(finding.line() for finding in report.findings)
    for fragment in ("is a copy", "does not list this replica", "not a valid blob name"):
        assert fragment in notes


def test_many_notes_neither_count_as_damage_nor_hide_it(stopped: Stopped, tmp_path: Path) -> None:
    """After 1,000 findings in one part, further notes are only counted."""
    data = tmp_path / "copy"
    shutil.copytree(stopped.data, data, ignore=shutil.ignore_patterns("*.sock"))
    for number in range(FINDINGS_MAX + 1):
        (data / "blobs" / "00" / f"notes-{number}.txt").touch()
    assert verify_directory(data).is_clean

    (data / "blobs" / "ff").rename(data / "ff")

    found = [finding.line() for finding in verify_directory(data).findings]
    assert "damage: blobs: blobs/ff: the directory is missing" in found


def test_inaccessible_files_are_not_reported_as_damage(stopped: Stopped) -> None:
    """An operator might wipe a healthy node that only lacks permissions or address space."""
    assert _run(stopped.data, prefix=("prlimit", f"--as={16 << 30}")).returncode == 0
    directory = _run_without_access(stopped.data, stopped.data / "blobs" / "00")
    file = _run_without_access(stopped.data, _blob(stopped.data, stopped))
    (stopped.data / "quarantine").mkdir()
    aside = _run_without_access(stopped.data, stopped.data / "quarantine")
    (stopped.data / "quarantine").rmdir()

    for done, fragment in (
        (directory, "blobs/00"),
        (file, "Permission denied"),
        (aside, "quarantine"),
    ):
        assert (done.returncode, done.stderr.count("\n")) == (2, 1)
        assert fragment in done.stderr
        assert "damage" not in done.stdout


@needs("strace")
@pytest.mark.parametrize(
    ("name", "fault", "fragment"),
    [
        ("identity", "error=ENFILE", "Too many open files"),
        ("journal/vote", "error=ENOMEM", "memory"),
        ("catalog/current", "error=ENFILE", "Too many open files"),
        ("catalog/current", "signal=SIGKILL", "SIGKILL"),
    ],
)
def test_resource_shortage_is_not_reported_as_damage(
    stopped: Stopped, name: str, fault: str, fragment: str
) -> None:
    """The shortage hits the command or its reader process, which the kernel may kill for memory."""
    tracer = ("strace", "-f", "-qq", "-o", os.devnull, "-P", str(stopped.data / name))
    # --seccomp-bpf is faster, but cannot inject a signal.
    only = ("--seccomp-bpf",) if fault.startswith("error") else ()

    done = _run(
        stopped.data, prefix=(*tracer, *only, "-e", "trace=openat", "-e", f"inject=openat:{fault}")
    )

    assert (done.returncode, done.stderr.count("\n")) == (2, 1)
    assert fragment in done.stderr
    assert "damage" not in done.stdout


@needs("strace")
def test_findings_are_reported_after_the_reader_is_killed(stopped: Stopped, tmp_path: Path) -> None:
    """This holds even with `--json`, which prints only at the end."""
    data = tmp_path / "n1"
    shutil.copytree(stopped.data, data, ignore=shutil.ignore_patterns("*.sock"))
    _flip(_blob(data, stopped), MIB)
    tracer = ("strace", "-f", "-qq", "-o", os.devnull, "-P", str(data / "blobs" / "00"))
    fault = ("-e", "trace=openat", "-e", "inject=openat:signal=SIGKILL")

    done = _run(data, "--json", prefix=(*tracer, *fault))

    reported = json.loads(done.stdout)
    assert (done.returncode, reported["clean"]) == (2, None)
    assert "SIGKILL" in reported["error"]
    assert [one["part"] for one in reported["findings"] if one["is_damage"]] == ["blobs"]


def _run_without_access(data: Path, closed: Path) -> subprocess.CompletedProcess[str]:
    no_root = ("setpriv", "--bounding-set=-dac_override,-dac_read_search")
    mode = closed.stat().st_mode
    closed.chmod(0)
    try:
        return _run(data, prefix=no_root if os.geteuid() == 0 else ())
    finally:
        closed.chmod(mode)


def test_a_backup_without_lock_files_is_checked(stopped: Stopped, tmp_path: Path) -> None:
    """Without a lock file, a node can start during the check, which invalidates all findings."""
    data = shutil.copytree(stopped.data, tmp_path / "data", ignore=shutil.ignore_patterns("lock*"))

    assert verify_directory(data).is_clean
    assert not (data / "lock").exists()
    with pytest.raises(NotVerifiable, match="meanwhile"):
        verify_directory(data, on_progress=lambda _: (data / "lock").touch())


@pytest.mark.parametrize("make", ["missing", "file", "empty"])
def test_path_that_is_not_a_data_directory_is_refused(tmp_path: Path, make: str) -> None:
    """The command prints one line, writes nothing, and exits with 2, because 1 means damage."""
    path = tmp_path / "other"
    if make == "file":
        path.write_text("x")
    elif make == "empty":
        path.mkdir()

    done = _run(path)

    assert done.returncode == 2
    assert done.stdout == ""
    assert done.stderr.startswith("sos: ")
    assert len(done.stderr.splitlines()) == 1
    assert list(tmp_path.rglob("*")) == ([] if make == "missing" else [path])
