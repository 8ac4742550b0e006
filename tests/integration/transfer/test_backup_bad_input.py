"""Bad input to the backup commands gives a clear error, and damages neither backups nor cluster."""

import json
import os

import pytest

from sos.base.limits import MIB
from tests.support.cluster import backups
from tests.support.cluster.backed_up import backed_up_node
from tests.support.cluster.nodes import free_ports
from tests.support.cluster.recorded_load import PLAIN
from tests.support.faults import tmpfs
from tests.support.faults.capabilities import needs

COMMANDS = ("create", "list", "verify", "prune", "restore", "restore a bucket")


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with backed_up_node(tmp_path_factory.mktemp("site")) as backed_up:
        yield backed_up


def words_of(command, site, destination):
    admin = backups.admin(site.node)
    return {
        "create": ("backup", "create", destination, *admin),
        "list": ("backup", "list", destination),
        "verify": ("backup", "verify", destination),
        "prune": ("backup", "prune", destination, "--keep-last", 1),
        "restore": ("restore", destination, "--data", destination.with_name("data")),
        "restore a bucket": ("restore", destination, "--bucket", PLAIN, "--into", "new", *admin),
    }[command]


def failure(site, *words, **options):
    """Return the output of a command that must fail, and leave the cluster without a hold."""
    done = backups.run(*words, **options)
    assert done.returncode in (1, 2), done
    assert site.node.status()["backups_running"] == 0
    site.check_cluster()
    return done.stdout + done.stderr


@pytest.mark.parametrize("command", COMMANDS)
def test_wrong_passphrase(site, tmp_path, command):
    destination = site.copy_to(tmp_path)
    files = backups.file_digests(tmp_path)
    wrong = {"SOS_BACKUP_PASSPHRASE": "not the passphrase"}

    output = failure(site, *words_of(command, site, destination), variables=wrong)

    assert "wrong passphrase" in output
    assert backups.file_digests(tmp_path) == files


@pytest.mark.parametrize("command", COMMANDS)
def test_backups_of_a_newer_version(site, tmp_path, command):
    destination = site.copy_to(tmp_path)
    config = json.loads((destination / "config").read_text())
    (destination / "config").write_text(json.dumps({**config, "version": config["version"] + 1}))
    files = backups.file_digests(tmp_path)

    assert "newer sos" in failure(site, *words_of(command, site, destination))
    assert backups.file_digests(tmp_path) == files


@pytest.mark.parametrize("folder", ["packs", "rows", "manifests"])
def test_truncated_backup_is_reported_and_the_earlier_one_restores(site, tmp_path, folder):
    destination = site.copy_to(tmp_path)
    earlier, _ = backups.backup_ids(destination)
    files = (path for path in (destination / folder).rglob("*") if path.is_file())
    newest = max(files, key=lambda path: path.stat().st_mtime_ns)
    os.truncate(newest, newest.stat().st_size // 2)

    assert newest.name in failure(site, *words_of("verify", site, destination))
    assert failure(site, *words_of("restore", site, destination))
    backups.succeed("restore", destination, "--data", tmp_path / "earlier", "--backup", earlier)


def test_target_directory_is_not_empty(site, tmp_path):
    (tmp_path / "notes.txt").write_text("the user's own file")
    files = backups.file_digests(tmp_path)

    for target in (tmp_path, site.node.data):
        assert "not empty" in failure(site, "restore", site.destination, "--data", target)
    assert backups.file_digests(tmp_path) == files


def test_unreachable_destination(site):
    (port,) = free_ports(1)
    store = ("s3://backups/sos", "--endpoint", f"http://127.0.0.1:{port}")

    output = failure(site, "backup", "create", *store, *backups.admin(site.node))

    assert f"127.0.0.1:{port}" in output


@needs("tmpfs")
def test_full_destination(site, tmp_path):
    with tmpfs.small_disk(tmp_path, 16 * MIB):  # The two earlier backups take over 12 MiB.
        destination = site.copy_to(tmp_path)
        files, earlier = backups.file_digests(destination), backups.backup_ids(destination)

        output = failure(site, *words_of("create", site, destination))

        assert "full" in output or "No space left" in output
        assert backups.backup_ids(destination) == earlier
        assert backups.file_digests(destination).items() >= files.items()
        backups.succeed(*words_of("verify", site, destination))
        backups.succeed(*words_of("prune", site, destination))
        backups.succeed(*words_of("create", site, destination))
