"""Backups on a machine whose destination is not mounted, or whose clock is wrong."""

import os
import subprocess
import sys
import time

import pytest

from tests.support.cluster import backups
from tests.support.cluster.nodes import REPOSITORY, Cluster
from tests.support.cluster.objects import get, make_bucket, put_ok
from tests.support.faults.capabilities import needs


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("surroundings"), count=1) as cluster:
        cluster.start()
        make_bucket(cluster.nodes[0])
        yield cluster.nodes[0]


def run_below(prefix, *words):
    command = [*prefix, sys.executable, "-m", "sos", *words]
    variables = backups.environment({"FAKETIME_DONT_FAKE_MONOTONIC": "1", "NO_FAKE_STAT": "1"})
    return subprocess.run(
        command, env=variables, cwd=REPOSITORY, capture_output=True, text=True, timeout=120
    )


@needs("tmpfs")
def test_no_command_uses_a_destination_that_is_not_mounted(node, tmp_path):
    point, fstab = tmp_path / "nas", tmp_path / "fstab"
    destination = point / "sos"
    point.mkdir()
    fstab.write_text(f"LABEL=absent {point} ext4 nofail\n")
    create = ("backup", "create", destination, *backups.admin(node))

    def with_fstab(*words, first="true"):
        script = f'mount --bind "$0" /etc/fstab && {first} && exec "$@"'
        prefix = ("unshare", "--mount", "--propagation=private", "sh", "-c", script, fstab)
        return run_below(prefix, *words)

    def check_refused(*words):
        done = with_fstab(*words)
        assert done.returncode == 2, done
        assert f"is not mounted, though /etc/fstab lists {point}: mount it" in done.stderr

    assert with_fstab(*create, first=f"mount -t tmpfs tmpfs {point}").returncode == 0
    check_refused(*create)
    assert not list(point.iterdir())

    backups.succeed(*create)  # Backups that have strayed below the mount point.
    check_refused(*create)
    check_refused("backup", "list", destination)
    check_refused("backup", "verify", destination)
    check_refused("backup", "prune", destination, "--keep-last", "1", "--yes")
    check_refused("restore", destination, "--data", tmp_path / "restored")


def test_backups_with_wrong_dates_displace_none_and_do_not_stay_the_latest(node, tmp_path):
    destination = tmp_path / "backups"
    create = ("backup", "create", destination, *backups.admin(node))
    prune = ("backup", "prune", destination, "--keep-daily", "2", "--yes")

    def run_at(offset, *words):
        done = run_below(("faketime", "-f", offset), *words)
        assert done.returncode == 0, done

    put_ok(node, "report", b"old")
    for offset in ("-2d", "-1d", "+10y"):
        run_at(offset, *create)
    run_at("+10y", *prune)
    assert len(backups.backup_ids(destination)) == 3

    # A command of that boot was killed, and its lock has the same wrong date.
    claim = destination / "locks" / "backup-earlierboot-1-1-0"
    claim.touch()
    os.utime(claim, (time.time() + 10 * 365 * 86_400,) * 2)
    put_ok(node, "report", b"new")
    latest = backups.succeed(*create)["id"]

    kept = backups.succeed(*prune)["kept"]
    assert (kept[-1], [name[:6] for name in kept[-3:-1]]) == (latest, ["000002", "000003"])
    assert (
        node.status()["last_backup"]["index"]
        == backups.succeed("backup", "list", destination)[-1]["index"]
    )
    with backups.restored(destination, tmp_path / "restored") as restored:
        assert get(restored, "report").body == b"new"
