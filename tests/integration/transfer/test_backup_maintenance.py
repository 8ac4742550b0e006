"""`sos backup list`, `verify` and `prune`, on a directory and on a bucket of a second node."""

import asyncio
import json
import os
import subprocess
import sys
from contextlib import contextmanager

import pytest
from click.testing import CliRunner

from sos.cli.commands import sos
from sos.tools.transfer.destination import DestinationDenied
from sos.tools.transfer.directory_destination import DirectoryDestination
from sos.tools.transfer.locations import open_destination
from tests.support.cluster import backups
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster
from tests.support.cluster.objects import until
from tests.support.cluster.operator import run_json, s3_client

on_both = pytest.mark.parametrize("place", ["directory", "s3"], indirect=True)


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("source"), count=1) as cluster:
        cluster.start()
        yield cluster.nodes[0]


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("store"), count=1) as cluster:
        cluster.start()
        run_json(cluster.nodes[0], "bucket", "create", "backups")
        yield cluster.nodes[0]


@pytest.fixture
def s3(node):
    client = s3_client(node)
    client.create_bucket(Bucket="data")
    yield client
    run_json(node, "bucket", "delete", "data", "--force")


@pytest.fixture
def place(request, node, tmp_path):
    environ = {"SOS_ROOT_SECRET_KEY": ROOT_SECRET_KEY}
    if getattr(request, "param", "directory") == "directory":
        return Place(node, str(tmp_path / "backups"), environ, tmp_path)
    environ |= {
        "AWS_ENDPOINT_URL": f"http://127.0.0.1:{request.getfixturevalue('store').s3_port}",
        "AWS_ACCESS_KEY_ID": ROOT_ACCESS_KEY,
        "AWS_SECRET_ACCESS_KEY": ROOT_SECRET_KEY,
    }
    return Place(node, f"s3://backups/{tmp_path.name}", environ, tmp_path)


class Place:
    """A destination without encryption, so that tests can find bytes in its files."""

    def __init__(self, node, location, environ, scratch):
        self.location, self.environ, self.scratch = location, environ, scratch
        self.create_words = ("create", "--no-encryption", "--admin", f"127.0.0.1:{node.admin_port}")

    def run(self, *words):
        return CliRunner().invoke(sos, ["backup", *words, self.location], env=self.environ)

    def json(self, *words, exit_code=0):
        done = self.run(*words, "--json")
        assert done.exit_code == exit_code, (done.output, done.exception)
        return json.loads(done.stdout)

    def create(self):
        return self.json(*self.create_words)["id"]

    def ids(self):
        return [backup["id"] for backup in self.json("list")]

    @contextmanager
    def paused(self, failpoint, *words):
        """Run a command up to a failpoint. Yield a function that resumes it and awaits its end."""
        gate = self.scratch / failpoint
        variables = {"SOS_TEST_MODE": "1", "SOS_FAILPOINTS": f"{failpoint}=pause:{gate}"}
        command = [sys.executable, "-m", "sos", "backup", *words, self.location]
        environ = os.environ | self.environ | variables
        with subprocess.Popen(command, env=environ, stderr=subprocess.PIPE, text=True) as process:

            def finish():
                gate.unlink()
                errors = process.communicate()[1]
                return process.returncode, errors

            try:
                until(lambda: gate.exists() or process.poll() is not None or None, failpoint, 60)
                assert gate.exists(), process.stderr.read()
                yield finish
            finally:
                process.kill()

    def use(self, work):
        async def run():
            async with open_destination(self.location, environ=self.environ) as destination:
                return await work(destination)

        return asyncio.run(run())

    def files(self, folder=""):
        async def sizes(destination):
            return {file.name: file.size async for file in destination.list(folder)}

        return self.use(sizes)

    def change(self, name, edit):
        content = self.use(lambda destination: destination.get(name))
        self.use(lambda destination: destination.put(name, edit(content)))

    def corrupt(self, body):
        for name in self.files("packs/"):
            self.change(name, lambda content: content.replace(body[:32], bytes(32)))

    def expire_locks(self):
        for name in self.files("locks/"):
            self.use(lambda destination, name=name: destination.delete(name))


def put(s3, key, size=100_000):
    body = os.urandom(size)
    return body, s3.put_object(Bucket="data", Key=key, Body=body).get("VersionId", "null")


def upload(s3, key, *sizes):
    where = {"Bucket": "data", "Key": key}
    where["UploadId"] = s3.create_multipart_upload(**where)["UploadId"]
    bodies, parts = list(map(os.urandom, sizes)), []
    for number, body in enumerate(bodies, 1):
        etag = s3.upload_part(**where, PartNumber=number, Body=body)["ETag"]
        parts.append({"PartNumber": number, "ETag": etag})
    return bodies, where | {"MultipartUpload": {"Parts": parts}}


@on_both
def test_verify_names_damaged_objects_and_the_next_backup_heals_them(s3, place):
    s3.put_bucket_versioning(Bucket="data", VersioningConfiguration={"Status": "Enabled"})
    long_key = "é" * 500
    old, old_id = put(s3, long_key)
    first = place.create()
    put(s3, long_key)
    small, small_id = put(s3, "small\x1b", 100)
    parts, completion = upload(s3, "parts", 5 * 1024 * 1024, 50_000)
    parts_id = s3.complete_multipart_upload(**completion)["VersionId"]
    unfinished, _ = upload(s3, "unfinished", 50_000)
    second = place.create()
    assert place.ids() == [first, second]
    assert second in place.run("list").stdout
    assert place.json("verify")["is_intact"]

    for body in (small, parts[1], unfinished[0]):
        place.corrupt(body)
    assert place.json("verify", "--backup", first)["is_intact"]
    place.corrupt(old)

    found = place.json("verify", exit_code=1)
    assert [list(damaged.values()) for damaged in found["damaged_objects"]] == [
        ["data", "parts", parts_id, [2], [second], None],
        ["data", "small\x1b", small_id, [], [second], None],
        ["data", "unfinished", None, [1], [second], None],
        ["data", long_key, old_id, [], [first, second], None],
    ]
    assert list(found["damaged_backups"]) == [first, second]
    assert "damaged object: data/small\\x1b (version" in place.run("verify").stdout

    place.create()
    assert place.json("verify")["is_intact"]
    place.json("prune", "--keep-last", "3")
    assert place.json("verify")["damaged_files"] == []
    assert not place.files("damaged/")


def test_verify_works_on_a_read_only_destination(s3, place, monkeypatch):
    body, _ = put(s3, "a")
    place.create()

    async def refuse(*_):
        raise DestinationDenied("read-only")

    place.corrupt(body)
    # File modes do not stop root, who may run the tests.
    monkeypatch.setattr(DirectoryDestination, "put", refuse)
    monkeypatch.setattr(DirectoryDestination, "delete", refuse)
    found = place.json("verify", exit_code=1)
    assert (found["is_recorded"], found["damaged_objects"][0]["key"]) == (False, "a")


@pytest.mark.parametrize("folder", ["manifests/", "rows/", "packs/", "indexes/"])
def test_truncated_file_is_found_and_later_replaced(s3, place, folder):
    put(s3, "a")
    first = place.create()
    name = max(place.files(folder), key=place.files(folder).get)
    place.change(name, lambda content: content[: len(content) // 2])

    found = place.json("verify", exit_code=1)
    assert found["damaged_files"] == [name]
    assert list(found["damaged_backups"]) == ([] if folder == "indexes/" else [first])
    if folder in ("manifests/", "rows/"):
        before = place.files()
        assert "nothing was pruned" in str(place.run("prune", "--keep-last", "1").exception)
        assert place.files() == before

    place.create()
    place.json("prune", "--keep-last", "1")
    assert place.json("verify")["damaged_files"] == []


@on_both
def test_prune_frees_unused_and_mostly_unused_packs(s3, place):
    put(s3, "stays")
    put(s3, "goes", 1_000_000)
    first = place.create()
    put(s3, "goes", 1_000_000)
    second = place.create()
    s3.delete_object(Bucket="data", Key="goes")
    third = place.create()
    for name in (f"tmp/{'0' * 32}", f"rows/{'0' * 32}", "packs/notes.txt"):
        place.use(lambda destination, name=name: destination.put(name, b"left over"))
    before = place.files()

    plan = place.json("prune", "--keep-last", "1", "--dry-run")
    assert place.files() == before
    done = place.json("prune", "--keep-last", "1")

    assert done == plan | {"is_dry_run": False}
    assert (done["removed"], done["rewritten_packs"]) == ([first, second], 1)
    assert done["freed_bytes"] > 2_000_000
    after = place.files()
    assert sum(after.values()) < 150_000
    assert "packs/notes.txt" in after
    assert not [name for name in after if name.startswith(("condemned/", "locks/", "tmp/"))]
    assert place.ids() == [third]
    assert place.json("verify")["is_intact"]
    assert place.json("prune", "--keep-daily", "1")["freed_bytes"] == 0
    assert place.run("prune").exit_code == 2


def test_backups_of_a_restored_cluster_never_displace_those_of_the_original(node, tmp_path):
    destination = tmp_path / "backups"
    for _ in range(2):
        backups.succeed("backup", "create", destination, *backups.admin(node))
    with backups.restored(destination, tmp_path / "rehearsal") as rehearsal:
        first = backups.run("backup", "create", destination, *backups.admin(rehearsal))
        backups.succeed("backup", "create", destination, *backups.admin(rehearsal))
    ids = backups.backup_ids(destination)

    result = backups.succeed("backup", "prune", destination, "--keep-last", "1")

    assert result["kept"] == [ids[1], ids[3]]
    assert "2 clusters" in result["warnings"][0]
    assert first.returncode == 0
    assert "another cluster" in first.stderr
    backups.succeed("backup", "verify", destination)


@on_both
def test_prune_leaves_a_running_backup_alone(s3, place):
    place.create()
    put(s3, "a")
    with place.paused("backup.pack.written", *place.create_words) as finish:
        refused = place.run("prune", "--keep-last", "1", "--wait", "0")
        assert "in use by a backup" in str(refused.exception)
        assert finish()[0] == 0
    assert len(place.json("verify")["backups"]) == 2


@on_both
def test_backup_that_lost_its_lock_to_a_prune_fails(s3, place):
    first = place.create()
    put(s3, "a")
    with place.paused("backup.pack.written", *place.create_words) as finish:
        place.expire_locks()
        assert place.json("prune", "--keep-last", "1")["freed_bytes"] > 100_000
        code, errors = finish()
    assert (code, "lost the lock" in errors) == (1, True), errors
    assert place.json("verify")["backups"] == [first]


@on_both
def test_suspended_prune_cannot_damage_a_later_backup(s3, place):
    place.create()
    put(s3, "a")
    with place.paused("backup.pack.written", *place.create_words):
        pass  # The backup is killed, and the next one would reuse its pack.
    with place.paused("prune.pack.condemned", "prune", "--keep-last", "1") as finish:
        place.expire_locks()
        second = place.create()
        assert "lost the lock" in finish()[1]
    assert second in place.json("verify")["backups"]


@pytest.mark.parametrize("fault", ["missing pack", "marked pack", "missing rows"])
def test_damaged_backup_does_not_displace_an_intact_one(s3, place, fault):
    place.create()
    put(s3, "a")
    intact = place.create()
    before = place.files()
    body, _ = put(s3, "a")
    damaged = place.create()
    if fault == "marked pack":
        place.corrupt(body)
        place.json("verify", exit_code=1)
    else:
        folder = "packs/" if fault == "missing pack" else "rows/"
        for name in place.files(folder).keys() - before.keys():
            place.use(lambda destination, name=name: destination.delete(name))

    done = place.run("prune", "--keep-last", "1")

    if fault == "missing rows":
        assert "nothing was pruned" in str(done.exception)
    else:
        assert place.ids() == [intact, damaged]
        assert f"backup {damaged} is incomplete or damaged" in done.stderr
    assert place.json("verify", "--backup", intact)["is_intact"]
    newest = place.create()
    assert place.json("prune", "--keep-last", "1")["kept"] == [newest]
