"""The survey in `sos minio plan` and at a start, and the advice of its refusals about data."""

import base64
import json
import os
import shlex
import shutil
import subprocess
import sys
from copy import replace

from tests.support.cluster.identity import allow, policy
from tests.support.s3.conversion import (
    Server,
    assert_serves,
    fill_small,
    keys,
    minio_files,
    server_variables,
    sos,
    stopped_volume,
)
from tests.support.s3.minio import run_script, serve_minio
from tests.support.s3.minio_volumes import program, record

KMS = {"MINIO_KMS_SECRET_KEY": "key:" + base64.b64encode(bytes(range(32))).decode()}


def plan(*arguments, code, **variables):
    done = sos("minio", "plan", *arguments, "--json", **server_variables() | variables)
    assert done.returncode == code, done.stdout + done.stderr
    return json.loads(done.stdout)


def names(shown, fate, subject):
    rows = shown["findings"]
    return {row["name"] for row in rows if (row["fate"], row["subject"]) == (fate, subject)}


def test_a_plan_classifies_a_volume_and_writes_nothing(tmp_path):
    data = tmp_path / "drive"
    scratch = tmp_path / "scratch"
    scratch.mkdir()
    (data / "@eaDir").mkdir(parents=True)
    with serve_minio(tmp_path, program=program("2025.01")) as minio:
        fill_small(minio)
        done = sos("minio", "plan", data, **server_variables(minio.port))
        assert done.returncode == 0, done.stderr
        assert "this is an estimate" in done.stdout
        alias = f"http://{minio.access_key}:{minio.secret_key}@127.0.0.1:{minio.port}"
        script = "mc version enable old/empty --exclude-folders; mc admin user add old ann secret-1"
        run_script(script, tmp_path, {"MC_HOST_old": alias})
    before = minio_files([data])
    shown = plan(data, code=1, TMPDIR=str(scratch))
    assert (shown["versions"], shown["bytes"]) == (2, 300_001)
    assert shown["space"][0]["needed_bytes"] > shown["bytes"]
    assert names(shown, "carried", "data") == {"empty", "photos"}
    assert names(shown, "changed", "data") == {"photos"}
    assert names(shown, "lost", "setting") == {"empty"}
    assert names(shown, "ignored", "file") == {str(data / "@eaDir")}
    assert "user 'ann'" in [row["message"] for row in shown["findings"]]
    assert minio_files([data]) == before
    assert not (data / ".sos").exists()
    assert not os.listdir(scratch)
    for unused in (scratch, tmp_path / "absent"):
        assert plan(unused, code=2)["action"] == "create"
        assert "EMPTY store" in sos("minio", "plan", unused, **server_variables()).stdout
    for wrong in (tmp_path / "minio.log", ""):
        done = sos("minio", "plan", wrong, **server_variables())
        assert (done.returncode, done.stderr.count("\n")) == (2, 1), done.stderr


def test_a_lost_setting_is_not_also_listed_as_changed(tmp_path):
    unknown = {"StringEquals": {"no:such-key": "a"}}
    statement = allow("s3:GetObject", "arn:aws:s3:::texts/*", Principal="*", Condition=unknown)
    rule = "<{0}Configuration><Rule><Unknown/></Rule></{0}Configuration>"
    files = {
        "format.json": '{"version": "1", "format": "fs"}',
        "buckets/texts/lifecycle.xml": rule.format("Lifecycle"),
        "buckets/texts/replication.xml": rule.format("Replication"),
        "buckets/texts/policy.json": policy(statement),
    }
    (tmp_path / "texts").mkdir()
    (tmp_path / ".minio.sys/buckets/texts").mkdir(parents=True)
    for name, text in files.items():
        (tmp_path / ".minio.sys" / name).write_text(text)
    shown = plan(tmp_path, code=1)
    for setting in ("lifecycle", "replication", "no:such-key"):
        rows = [row for row in shown["findings"] if setting in row["name"] + row["message"]]
        assert [row["fate"] for row in rows] == ["lost"], rows


def test_a_folder_that_minio_cannot_enter_is_only_named(tmp_path):
    (data,) = stopped_volume(tmp_path, fill_small).drives
    (data / "photos/@eaDir").mkdir(0)
    command = [sys.executable, "-m", "sos", "minio", "plan", data]
    if os.geteuid() == 0:
        command[:0] = ["setpriv", "--bounding-set=-dac_override,-dac_read_search"]
    done = subprocess.run(command, env=server_variables(), capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    assert "@eaDir: a folder that cannot be read" in done.stdout


def test_the_steps_for_a_full_volume_give_the_same_store_on_another_drive(tmp_path):
    written = stopped_volume(tmp_path, fill_small, drive_count=4)
    server = Server(tmp_path, written.drives)
    server.refusal(SOS_TEST_DISK_RESERVE_BYTES=str(shutil.disk_usage(tmp_path).total))
    new = tmp_path / "new"
    new.mkdir()
    check, start, clean = (
        shlex.split(server.advice(f"sos minio {name}").replace("NEW", str(new)))[3:]
        for name in ("plan", "server", "cleanup")
    )
    assert plan(*check, code=0)["space"][0]["path"] == str(new)
    server.drives = []
    with server.serving(*start) as s3:
        s3.put_object(Bucket="empty", Key="/later")
        s3.delete_object(Bucket="empty", Key="later")
    new.rename(tmp_path / "unmounted")
    assert "already converted" in server.refusal(*start)
    (tmp_path / "unmounted").rename(new)
    with server.serving(new) as s3:
        assert "kept 0 items" in sos("minio", "cleanup", *clean).stdout
        assert_serves(s3, replace(written, drives=[new]))
    # The mark keeps the former command from forming an empty store.
    assert {path.name for path in minio_files(written.drives)} == {".sos-converted"}


def test_wrong_drives_are_refused_with_advice_that_works(tmp_path):
    written = stopped_volume(tmp_path, fill_small, drive_count=4)
    (other,) = stopped_volume(tmp_path / "other", fill_small).drives
    *three, last = written.drives
    copy = shutil.copytree(three[0], tmp_path / "copy")
    empty = tmp_path / "empty"
    empty.mkdir()
    (last / ".minio.sys/format.json").write_text("{")
    server = Server(tmp_path, written.drives)
    for server.drives, cause in (
        (three, "drive count is 4"),
        ([*three, other], "different MinIO deployments"),
        ([*three, copy], "the same drive"),
        ([*three, last], "an empty folder in place of a lost drive"),
    ):
        assert cause in server.refusal()
    server.drives = [*three, empty]
    with server.serving() as s3:
        assert_serves(s3, written)


def test_each_loss_of_data_precedes_the_copy_and_its_remedy_works(tmp_path):
    def fill(store):
        fill_small(store)
        s3 = store.client()
        s3.create_bucket(Bucket="xn--reserved")
        s3.put_object(Bucket="xn--reserved", Key="moved", Body=b"moved")
        for key in ("linked", "damaged", "legacy"):
            s3.put_object(Bucket="empty", Key=key, Body=key)

    def move_out(store):
        s3 = store.client()
        s3.copy_object(Bucket="empty", Key="moved", CopySource="xn--reserved/moved")
        s3.delete_object(Bucket="xn--reserved", Key="moved")

    (data,) = stopped_volume(tmp_path, fill).drives
    backup = shutil.copytree(data / "empty", tmp_path / "backup")
    shutil.rmtree(data / "empty/linked")
    (data / "empty/linked").symlink_to(backup / "linked")
    (data / "empty/damaged/xl.meta").write_bytes(b"oops")
    (data / "empty/legacy/xl.meta").rename(data / "empty/legacy/xl.json")
    server = Server(tmp_path, [data])
    log = server.refusal("--accept-lost-settings")
    for advice in ("replace the link", "from a backup", "import --from URL", "move its objects"):
        assert advice in log
    assert "The data has 4 items" in log
    assert not (data / ".sos/identity").exists()
    shutil.rmtree(data / "empty")
    backup.rename(data / "empty")
    stopped_volume(tmp_path, move_out)
    with server.serving() as s3:
        assert len(record(s3)["empty"]) == 4


def test_encrypted_and_compressed_objects_stay_and_move_through_minio(tmp_path):
    def fill(store):
        fill_small(store)
        s3 = store.client()
        s3.put_object(Bucket="photos", Key="notes.txt", Body=b"first")
        s3.put_object(Bucket="photos", Key="notes.txt", Body=bytes(100_000))
        s3.put_object(
            Bucket="photos", Key="secret.txt", Body=bytes(9000), ServerSideEncryption="AES256"
        )

    # SOS decrypts an object, unless MinIO has also compressed it.
    settings = KMS | {"MINIO_COMPRESSION_ENABLE": "on", "MINIO_COMPRESSION_ALLOW_ENCRYPTION": "on"}
    (data,) = stopped_volume(tmp_path, fill, settings=settings).drives
    server = Server(tmp_path, [data])
    assert server.refusal(**KMS).count("`sos import --from URL`") == 2
    with server.serving("--accept-loss", **KMS) as s3:
        assert keys(s3) == ["cat", "cat", "notes.txt", "notes.txt"]
        assert "Contents" not in s3.list_objects_v2(Bucket="photos", Prefix="notes.txt")
        assert sos("minio", "cleanup", data).returncode == 0
    assert sorted(os.listdir(data / "photos")) == ["notes.txt", "secret.txt"]
    server.drives = [new := tmp_path / "new"]
    with serve_minio(tmp_path, settings, drives=[data]) as minio, server.serving(**KMS) as s3:
        done = sos("import", "--from", minio.endpoint, "--data", new, **minio.variables)
        assert done.returncode == 0, done.stdout + done.stderr
        assert [version.size_bytes for version in record(s3)["photos"]] == [100_000, 5, 9000]
