"""Backup, prune, restore and import are killed at each of their failpoints.

Earlier backups and the cluster stay intact, and the same command then finishes the work.
"""

import signal

import pytest

from sos.base.failpoints import NAMES
from tests.support.cluster import backups
from tests.support.cluster.backed_up import BUCKETS, backed_up_node
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.recorded_load import VERSIONED, read_state


def each_failpoint(prefix, *, but="-"):
    names = sorted(name for name in NAMES if name.startswith(prefix) and not name.startswith(but))
    return pytest.mark.parametrize("failpoint", names)


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with backed_up_node(tmp_path_factory.mktemp("site")) as backed_up:
        yield backed_up


@pytest.fixture
def empty_node(tmp_path):
    with Cluster(tmp_path, count=1) as cluster:
        cluster.start()
        yield cluster.nodes[0]


def kill_at(failpoint, *command):
    done = backups.run(*command, failpoint=f"{failpoint}=kill")
    assert done.returncode == -signal.SIGKILL, done


def restored_state(destination, directory):
    with backups.restored(destination, directory / "restored") as node:
        return read_state(node, *BUCKETS)


def contents(state, bucket):
    """Return the versions of a bucket's keys without their ids, which a copy changes."""
    return {
        path.removeprefix(f"/{bucket}/"): [version.content for version in versions]
        for path, versions in state.items()
        if path.startswith(f"/{bucket}/")
    }


def test_first_backup_is_killed_after_it_wrote_the_config(site, tmp_path):
    create = ("backup", "create", tmp_path / "backups", *backups.admin(site.node))

    kill_at("backup.config.written", *create)

    backups.succeed(*create)
    assert restored_state(tmp_path / "backups", tmp_path) == site.live


@each_failpoint("backup.", but="backup.config.")
@pytest.mark.long_except("backup.pack.written", "backup.manifest.before_write")
def test_killed_backup_does_not_count_and_resumes(site, tmp_path, failpoint):
    destination = site.copy_to(tmp_path)
    files, earlier = backups.file_digests(destination), backups.backup_ids(destination)
    create = ("backup", "create", destination, *backups.admin(site.node))

    kill_at(failpoint, *create)

    is_complete = failpoint == "backup.manifest.written"
    assert len(backups.backup_ids(destination)) == len(earlier) + is_complete
    assert backups.file_digests(destination).items() >= files.items()
    backups.succeed("backup", "verify", destination)
    site.check_cluster()
    backups.succeed(*create)
    assert restored_state(destination, tmp_path) == site.live


@each_failpoint("prune.")
@pytest.mark.long_except("prune.pack.copied", "prune.pack.deleted")
def test_killed_prune_keeps_the_remaining_backups_whole(site, tmp_path, failpoint):
    destination = site.copy_to(tmp_path)
    latest = backups.backup_ids(destination)[-1]
    prune = ("backup", "prune", destination, "--keep-last", 1)

    kill_at(failpoint, *prune)

    backups.succeed("backup", "verify", destination)
    backups.succeed(*prune)
    assert backups.backup_ids(destination) == [latest]
    assert restored_state(destination, tmp_path) == site.latest
    assert size_of(destination) < size_of(site.destination) * 0.6
    backups.succeed("backup", "create", destination, *backups.admin(site.node))
    backups.succeed("backup", "verify", destination)


def size_of(directory):
    return sum(path.stat().st_size for path in directory.rglob("*") if path.is_file())


@each_failpoint("restore.", but=("restore.bucket.", "restore.drive.", "restore.missing."))
def test_killed_restore_cannot_be_served_and_resumes(site, tmp_path, failpoint):
    files = backups.file_digests(site.destination)
    with backups.unstarted_node(tmp_path) as cluster:
        (node,) = cluster.nodes
        restore = ("restore", site.destination, "--data", node.data, "--name", node.name)

        kill_at(failpoint, *restore)

        refused = backups.run(*cluster.arguments(node), variables=cluster.variables)
        assert refused.returncode != 0
        assert "sos restore" in refused.stderr
        backups.succeed(*restore)
        cluster.start()
        assert read_state(node, *BUCKETS) == site.latest
    assert backups.file_digests(site.destination) == files
    site.check_cluster()


@each_failpoint("restore.bucket.")
def test_killed_bucket_restore_resumes_without_duplicates(site, failpoint):
    into = failpoint.replace("_", "-")
    restore = ("restore", site.destination, "--bucket", VERSIONED, "--into", into)

    kill_at(failpoint, *restore, *backups.admin(site.node))

    site.check_cluster()
    backups.succeed(*restore, *backups.admin(site.node))
    assert contents(read_state(site.node, into), into) == contents(site.latest, VERSIONED)


@each_failpoint("import.")
def test_killed_import_resumes_without_duplicates(site, empty_node, failpoint):
    buckets = [word for bucket in BUCKETS for word in ("--bucket", bucket)]
    command = ("import", "--from", site.node.endpoint, *buckets, *backups.admin(empty_node))

    kill_at(failpoint, *command)

    backups.succeed(*command)
    for bucket in BUCKETS:
        assert contents(read_state(empty_node, bucket), bucket) == contents(site.live, bucket)
    assert backups.succeed("lifecycle", "show", *backups.admin(empty_node))["buckets"] == []
    site.check_cluster()
