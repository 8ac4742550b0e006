"""Volumes with a history are planned, converted and cleaned up, with kills, and lose no file.

SOS_VOLUME_SEEDS=FIRST-LAST runs other histories. What may be deleted follows from the answers of
MinIO and SOS to an S3 client, and never from SOS's reports.
"""

import hashlib
import json
import os
import random
import re
import signal
from collections import Counter
from copy import replace
from pathlib import Path

import pytest

from tests.support.cluster.webhooks import Receiver
from tests.support.faults.points import armed
from tests.support.s3.conversion import Server, assert_serves
from tests.support.s3.minio_volumes import record
from tests.support.s3.used_volumes import LOST, LOST_DATA, Trait, UsedVolume, traits_of
from tests.support.seeds import seed_of

FIXED_SEEDS = (10, 124, 377)
OBJECT_FILE = re.compile(r"([^/]+)/(.+)/(?:xl\.meta|[0-9a-f-]{36}/part\.\d+)")


def seeds():
    first, _, last = os.environ.get("SOS_VOLUME_SEEDS", "").partition("-")
    return range(int(first), int(last or first) + 1) if first else FIXED_SEEDS


def files_of(volume):
    """Return the change time and the content of each file and link outside SOS's stores."""
    files = {}
    for root in (*volume.written.drives, volume.outside):
        for folder, subfolders, names in os.walk(root):
            subfolders[:] = [name for name in subfolders if name != ".sos"]
            for path in (Path(folder, name) for name in (*names, *subfolders)):
                if path.is_symlink():
                    files[path] = path.lstat().st_ctime_ns, path.readlink()
                elif path.is_file():
                    files[path] = path.stat().st_ctime_ns, hashlib.md5(path.read_bytes()).digest()
    return files


def versions_of(served, bucket, key):
    return Counter(
        (version.modified_ms // 1000, version.etag, version.sha256, version.is_marker)
        for version in served.get(bucket, [])
        if version.key == key
    )


def deletable_files(volume, files, served):
    """Return the files that may be deleted if SOS serves ``served``, and those that must be."""
    allowed = set()
    required = set()
    for drive in volume.written.drives:
        is_stale = drive == volume.stale_drive
        on_drive = volume.served_by_stale_drive if is_stale else volume.written.served
        for path in files.keys() - volume.foreign:
            if path.is_relative_to(drive / ".minio.sys"):
                is_carried = not volume.traits & LOST
                is_current = not volume.stale_drive
            elif path.is_relative_to(drive):
                bucket, folder = OBJECT_FILE.fullmatch(str(path.relative_to(drive))).groups()
                key = folder.replace("__XLDIR__", "/")
                held = versions_of(on_drive, bucket, key)
                latest = versions_of(volume.written.served, bucket, key)
                is_carried = held and (held | latest) <= versions_of(served, bucket, key)
                is_current = not is_stale or (key == "probe")  # Only the first release writes it.
            else:
                continue
            if is_carried:
                allowed.add(path)
                if is_current:
                    required.add(path)
    return allowed, required


def needed_acceptance(volume):
    if volume.traits & LOST_DATA:
        return {"SOS_ACCEPT_LOSS": "true"}
    if Trait.EXCLUDED_FOLDERS in volume.traits:
        return {"SOS_ACCEPT_LOST_SETTINGS": "true"}
    return {}


def check_plan(server, volume):
    done = server.run("plan", "--json", **volume.variables)
    assert done.returncode == (1 if needed_acceptance(volume) else 0), done.stdout + done.stderr
    assert not any((drive / ".sos").exists() for drive in server.drives)
    findings = json.loads(done.stdout)["findings"]
    lost = [row["name"] for row in findings if (row["fate"], row["subject"]) == ("lost", "data")]
    for _, key, _ in volume.unreadable:
        assert any(key in name for name in lost), findings
    named = {Path(row["name"]) for row in findings if row["subject"] == "file"}
    for path in (path for path in volume.foreign if not named & {path, *path.parents}):
        # A link to objects is named as a lost key instead.
        (drive,) = filter(path.is_relative_to, server.drives)
        bucket, _, key = str(path.relative_to(drive)).partition("/")
        assert path.is_symlink(), path
        assert f"{bucket} {key!r}" in lost


def convert_with_kills(server, volume, draw):
    acceptance = needed_acceptance(volume)
    for name in acceptance:
        weaker = ["--accept-lost-settings"] if name == "SOS_ACCEPT_LOSS" else []
        assert name in server.refusal(*weaker, **volume.variables)
    early = draw.choice([("import.bucket_created", 3), ("import.stored", 3)])
    for point, count_max in (early, ("convert.before_finish", 1)):
        server.kill_at(point, draw.randint(1, count_max), **volume.variables, **acceptance)


def check_store(server, volume):
    readable = {
        bucket: [
            old for old in versions if (bucket, old.key, old.version_id) not in volume.unreadable
        ]
        for bucket, versions in volume.written.served.items()
    }
    newest = {
        (bucket, old.key): old.version_id
        for bucket, versions in volume.written.served.items()
        for old in reversed(versions)
    }
    withheld = {name for name, version in newest.items() if (*name, version) in volume.unreadable}
    assert_serves(server.store.client(), replace(volume.written, served=readable), withheld)
    assert volume.observe(server.store) == volume.observed


def clean_up_with_kills(server, volume, draw, served):
    before = files_of(volume)
    allowed, required = deletable_files(volume, before, served)

    def clean_up(*flags, exit_code=0, **variables):
        """Return the files that are gone."""
        done = server.run("cleanup", *flags, **volume.variables, **variables)
        assert done.returncode == exit_code, done.stdout + done.stderr
        after = files_of(volume)
        assert after.items() - before.items() == set(), "changed or new files"
        assert before.keys() - after.keys() - allowed == set(), "deleted, but not carried"
        return before.keys() - after.keys()

    gone = clean_up("--dry-run")
    assert gone == set()
    for _ in range(3):
        if left := required - gone:
            kill = armed(f"cleanup.deleted=kill:{draw.randint(1, len(left))}")
            gone = clean_up(exit_code=-signal.SIGKILL, SOS_FAILPOINTS=kill)
    assert gone
    assert required - clean_up() == set(), "carried, but not freed"


def test_fixed_seeds_have_every_trait_and_a_volume_without_losses():
    traits = [traits_of(seed) for seed in FIXED_SEEDS]
    assert set().union(*traits) == set(Trait)
    assert any(not chosen & {*LOST, Trait.STALE_DRIVE} for chosen in traits)


@pytest.mark.timeout(900)
@pytest.mark.long_except(str(FIXED_SEEDS[0]))
@pytest.mark.parametrize("case", seeds())
def test_every_deleted_file_was_carried_and_every_other_is_unchanged(tmp_path, case):
    seed = seed_of(case)
    draw = random.Random(f"kills {seed}")
    with Receiver() as webhook:
        volume = UsedVolume(tmp_path, seed, webhook.url)
        server = Server(tmp_path, volume.written.drives)
        before = files_of(volume)
        check_plan(server, volume)
        convert_with_kills(server, volume, draw)
        cleans_while_serving = seed % 2 == 0
        with server.serving(**volume.variables, **needed_acceptance(volume)) as s3:
            check_store(server, volume)
            served = record(s3)
            assert files_of(volume) == before
            if cleans_while_serving:
                clean_up_with_kills(server, volume, draw, served)
        if not cleans_while_serving:
            clean_up_with_kills(server, volume, draw, served)
        with server.serving(**volume.variables):
            check_store(server, volume)
    maps = {(drive / ".sos/.conversion/version-ids.jsonl").read_text() for drive in server.drives}
    assert len(maps) == 1
