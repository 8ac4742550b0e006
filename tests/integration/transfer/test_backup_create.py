"""`sos backup create` against real nodes."""

import asyncio
import json
import shutil
import signal
import stat
from contextlib import contextmanager

import pytest

from sos.catalog.schema import keys, records
from sos.tools.movers.backup.body_index import BodyIndex
from sos.tools.movers.backup.body_reader import Piece, read_bodies
from sos.tools.movers.backup.repository import Repository
from sos.tools.movers.backup.runs import read_rows
from sos.tools.transfer.directory_destination import DirectoryDestination
from tests.support.cluster import backups
from tests.support.cluster.nodes import ROOT_SECRET_KEY, Cluster
from tests.support.cluster.objects import (
    BUCKET,
    MIB,
    blob_file,
    blob_of,
    content,
    delete_ok,
    make_bucket,
    put_ok,
    until,
)

SIZES = {"empty": 0, "secret-name": 100, "page": 4096, "file": 70_000, "large": 21 * MIB + 5}
BODIES = {key: content(key, size) for key, size in SIZES.items()}
PLAIN = {"SOS_BACKUP_PASSPHRASE": ""}


@contextmanager
def filled_cluster(directory, bodies, count=1):
    with Cluster(directory, count=count) as cluster:
        cluster.start()
        make_bucket(cluster.nodes[0])
        for key, body in bodies.items():
            put_ok(cluster.nodes[0], key, body)
        yield cluster


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with filled_cluster(tmp_path_factory.mktemp("node"), BODIES) as cluster:
        yield cluster.nodes[0]


@pytest.fixture(scope="module")
def first_backup(node, tmp_path_factory):
    destination = tmp_path_factory.mktemp("first") / "backups"
    return destination, backups.succeed(*create(node, destination))


@pytest.fixture
def destination(first_backup, tmp_path):
    return shutil.copytree(first_backup[0], tmp_path / "backups")


def create(node, destination, *flags):
    return "backup", "create", destination, *backups.admin(node), *flags


def objects_in(destination, backup_id=None, passphrase=backups.PASSPHRASE):
    """Return the current objects of a backup by key. An unreadable one is None."""

    async def read():
        repository = await Repository.open(DirectoryDestination(str(destination)), passphrase)
        manifest, objects = await repository.manifest(backup_id), {}
        async with await BodyIndex.load(repository) as index:
            async for row in read_rows(repository, manifest, keys.OBJECT, keys.OBJECT_DEEP):
                blob = records.decode_object(*row).blob
                items = [i async for i in read_bodies(repository, index, [blob] if blob else [])]
                is_whole = all(isinstance(item, Piece) for item in items)
                key = row[0][len(keys.root_node(0)) :].decode()
                objects[key] = b"".join(item.data for item in items) if is_whole else None
        return objects

    return asyncio.run(read())


@contextmanager
def paused(failpoint, command, directory):
    """Run a command up to a failpoint. Deleting the yielded file lets it continue."""
    gate = directory / "paused"
    with backups.started(*command, "--json", failpoint=f"{failpoint}=pause:{gate}") as process:
        until(lambda: gate.exists() or process.poll() is not None, failpoint, 60.0)
        assert gate.exists(), backups.finished(process)
        yield process, gate


def test_backup_is_complete_encrypted_and_private(node, first_backup):
    destination, result = first_backup

    assert objects_in(destination) == BODIES
    assert (result["object_count"], result["size_bytes"]) == (len(SIZES), sum(SIZES.values()))
    files = [path for path in destination.rglob("*") if path.is_file()]
    assert result["written_bytes"] == sum(f.stat().st_size for f in files if f.name != "config")
    stored = b"".join(str(path).encode() + path.read_bytes() for path in files)
    for secret in (b"secret-name", ROOT_SECRET_KEY.encode(), BODIES["page"][:32]):
        assert secret not in stored
    for path in (destination, *destination.rglob("*")):
        assert stat.S_IMODE(path.stat().st_mode) & 0o077 == 0, path
    assert node.status()["last_backup"]["index"] >= result["index"]


def test_later_backup_sends_only_the_changes(node, first_backup, destination):
    put_ok(node, "added", b"new")
    try:
        result = backups.succeed(*create(node, destination))
    finally:
        delete_ok(node, "added")

    assert result["new_blob_count"] == 1
    assert result["written_bytes"] < 16_384
    assert objects_in(destination) == {**BODIES, "added": b"new"}
    assert objects_in(destination, first_backup[1]["id"]) == BODIES


def test_plain_backup_must_be_asked_for_and_stays_plain(node, tmp_path):
    command = create(node, tmp_path / "plain")
    unasked = backups.run(*command, variables=PLAIN)
    contradictory = backups.run(*command, "--no-encryption")
    assert (unasked.returncode, contradictory.returncode) == (2, 2)
    assert "--no-encryption" in unasked.stderr
    assert not (tmp_path / "plain").exists()

    done = backups.run(*command, "--no-encryption", "--bytes-s", "1GiB", variables=PLAIN)

    assert (done.returncode, "not encrypted" in done.stdout) == (0, True), done
    assert objects_in(tmp_path / "plain", passphrase=None) == BODIES
    mixed = backups.run(*command)
    assert (mixed.returncode, "are not encrypted" in mixed.stderr) == (2, True)


def test_refusals_leave_the_destination_unchanged(node, destination, tmp_path):
    before = backups.file_digests(destination)
    (tmp_path / "passphrase").write_text("wrong\n")
    for flags, message in (
        (["--passphrase-file", tmp_path / "passphrase"], "wrong passphrase"),
        (["--passphrase-file", tmp_path / "absent"], "No such file"),
        (["--no-encryption"], "are encrypted"),
    ):
        done = backups.run(*create(node, destination, *flags), variables=PLAIN)
        assert (done.returncode, message in done.stderr) == (2, True), done

    foreign = backups.run(*create(node, tmp_path))

    assert (foreign.returncode, "holds other files" in foreign.stderr) == (2, True), foreign
    assert {path.name for path in tmp_path.iterdir()} == {"backups", "passphrase"}
    assert backups.file_digests(destination) == before


@pytest.mark.parametrize("damage", ["missing", "truncated", "marked", "rows", "manifest"])
def test_later_backup_does_not_depend_on_damaged_files(node, first_backup, destination, damage):
    folder = {"rows": "rows", "manifest": "manifests"}.get(damage, "packs")
    path = max(destination.glob(f"{folder}/*"), key=lambda path: path.stat().st_size)
    if damage == "missing":
        path.unlink()
    elif damage == "truncated":
        path.write_bytes(path.read_bytes()[:-MIB])
    else:
        path.write_bytes(bytes(16) + path.read_bytes()[16:])
    if damage == "marked":
        (destination / "damaged").mkdir()
        (destination / "damaged" / path.name).touch()

    backups.succeed(*create(node, destination))

    assert objects_in(destination) == BODIES
    if folder == "packs":
        assert objects_in(destination, first_backup[1]["id"]) == BODIES


def test_killed_backup_resumes_within_a_large_blob(node, tmp_path):
    command = create(node, tmp_path / "backups")
    killed = backups.run(*command, failpoint="backup.pack.written=kill")
    assert killed.returncode == -signal.SIGKILL
    assert backups.backup_ids(tmp_path / "backups") == []
    first, *others = sorted(tmp_path.glob("backups/packs/*"), key=lambda p: -p.stat().st_size)
    for pack in others:
        pack.unlink()

    result = backups.succeed(*command)

    assert result["written_bytes"] < sum(SIZES.values()) - first.stat().st_size + MIB
    assert objects_in(tmp_path / "backups") == BODIES


def test_full_destination_fails_clearly_and_the_next_backup_works(node, tmp_path):
    command = create(node, tmp_path / "backups")

    done = backups.run(*command, failpoint="backup.pack.before_write=enospc")

    assert done.returncode == 1
    assert backups.backup_ids(tmp_path / "backups") == []
    assert list(tmp_path.glob("backups/locks/*")) == []
    backups.succeed(*command)
    assert objects_in(tmp_path / "backups") == BODIES


def test_second_backup_is_refused_and_sigterm_releases_everything(node, tmp_path):
    command = create(node, tmp_path / "backups")
    with backups.started(*command, "--bytes-s", "10KiB") as process:
        until(lambda: list(tmp_path.glob("backups/rows/*")), "the backup copies data", 60.0)
        running = node.status()["backups_running"]
        second = backups.run(*command)
        process.terminate()
        first = backups.finished(process)

    assert (second.returncode, "in use by a backup" in second.stderr) == (1, True), second
    assert (first.returncode, "resume" in first.stderr) == (143, True), first
    assert backups.backup_ids(tmp_path / "backups") == []
    assert list(tmp_path.glob("backups/locks/*")) == []
    assert node.status()["backups_running"] == running - 1


def test_writes_after_the_snapshot_are_not_in_the_backup(node, tmp_path):
    command = create(node, tmp_path / "backups")
    with paused("backup.snapshot.taken", command, tmp_path) as (process, gate):
        put_ok(node, "late", content("late", SIZES["file"]))
        churn = blob_file(node, blob_of(node, "late"))
        for key in ("page", "file"):
            put_ok(node, key, content("overwritten", SIZES[key]))
        put_ok(node, "late", b"late")
        until(lambda: not churn.exists(), "P14: the backup holds no later blob", 60)
        gate.unlink()
        done = backups.finished(process)
    delete_ok(node, "late")
    for key in ("page", "file"):
        put_ok(node, key, BODIES[key])

    backups.output_of(done)
    assert objects_in(tmp_path / "backups") == BODIES


def test_other_cluster_with_a_lost_blob(destination, tmp_path):
    bodies = {"kept": content("kept", 70_000), "lost": content("lost", 70_000)}
    (tmp_path / "other").mkdir()
    with filled_cluster(tmp_path / "other", bodies) as cluster:
        (other,) = cluster.nodes
        before = backups.file_digests(destination)
        refused = backups.run(*create(other, destination))
        assert (refused.returncode, "another cluster" in refused.stderr) == (2, True), refused
        assert backups.file_digests(destination) == before

        blob_file(other, blob_of(other, "lost")).unlink()
        done = backups.run(*create(other, tmp_path / "own", "--json"))

        assert done.returncode == 1, done
        named = {"bucket": BUCKET, "key": "lost", "version_id": "null"}
        assert json.loads(done.stdout)["lost_objects"] == [named]
        assert objects_in(tmp_path / "own") == {**bodies, "lost": None}
        assert other.status()["last_backup"] is None
        assert "INCOMPLETE: lacks 1 " in backups.run("backup", "list", tmp_path / "own").stdout
        assert "INCOMPLETE" not in backups.run("backup", "list", destination).stdout


def test_backup_continues_through_another_node(tmp_path):
    bodies = {key: BODIES[key] for key in ("page", "file")}
    (tmp_path / "nodes").mkdir()
    with filled_cluster(tmp_path / "nodes", bodies, count=3) as cluster:
        first = cluster.leader()
        second = next(node for node in cluster.nodes if node is not first)
        command = create(first, tmp_path / "backups", *backups.admin(second))
        with paused("backup.snapshot.taken", command, tmp_path) as (process, gate):
            cluster.stop_node(first)
            gate.unlink()
            done = backups.finished(process)

    backups.output_of(done)
    assert "new snapshot" in done.stderr
    assert objects_in(tmp_path / "backups") == bodies


def test_restored_cluster_continues_in_the_same_destination(first_backup, destination, tmp_path):
    with backups.restored(destination, tmp_path / "restored") as restored:
        put_ok(restored, "added", b"new")
        result = backups.succeed(*create(restored, destination))

    assert result["cluster_id"] != first_backup[1]["cluster_id"]
    assert result["new_blob_count"] == 1
    assert objects_in(destination) == {**BODIES, "added": b"new"}
