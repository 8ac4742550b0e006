"""`sos import --from DIR...`, from drives that a real MinIO wrote and from plain folders."""

import base64
import hashlib
import json
import os
import re
import shlex
import shutil
from copy import replace

import pytest

from sos.base.limits import MIB
from sos.client import Client
from sos.tools.movers.importer.objects.copier import VersionImport
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.operator import s3_client, succeed
from tests.support.s3.imports import import_report, problems, run_import, versioned_bucket
from tests.support.s3.minio import run_script, serve_minio
from tests.support.s3.minio_volumes import NEWEST, content, fill_rich, make_volume, program, record

pytestmark = pytest.mark.timeout(300)

SETTINGS = """
mc anonymous set download old/plain
mc ilm rule add old/versioned --expire-days 900
mc quota set old/plain --size 1GiB
mc admin user svcacct add old MINIOTESTROOT --access-key of-root --secret-key secret-of-root
"""


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("import"), count=1) as cluster:
        cluster.start()
        yield cluster.nodes[0]


@pytest.fixture
def s3(node):
    return s3_client(node)


def import_from(node, directory, bucket, *words):
    return import_report(node, str(directory), {}, bucket, *map(str, words))


def write(root, files):
    for name, body in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_bytes(body)


def bodies(s3, bucket):
    keys = [entry["Key"] for entry in s3.list_objects_v2(Bucket=bucket).get("Contents", [])]
    return {key: s3.get_object(Bucket=bucket, Key=key)["Body"].read() for key in keys}


def change_after_listing(monkeypatch, change):
    copy = VersionImport.run

    async def run(self):
        change()
        await copy(self)

    monkeypatch.setattr(VersionImport, "run", run)


def flip_byte(path):
    data = bytearray(path.read_bytes())
    data[100] ^= 1
    path.write_bytes(data)


# --- MinIO's drives -------------------------------------------------------------------------------
def test_killed_import_of_four_drives_resumes_with_a_complete_map(node, s3, tmp_path):
    def fill(store):
        fill_rich(store)
        alias = f"http://{store.access_key}:{store.secret_key}@127.0.0.1:{store.port}"
        run_script(SETTINGS, tmp_path, {"MC_HOST_old": alias})

    volume = make_volume(tmp_path / "minio", drive_count=4, fill=fill)
    files = {path: path.stat().st_ctime_ns for path in (tmp_path / "minio").rglob("*")}
    first, *others = map(str, volume.drives)
    map_path, keys = tmp_path / "ids.jsonl", {"MINIO_ROOT_USER": volume.store.access_key}
    words = (*others, "--version-map", str(map_path), "--identities", "--account", "root")
    crash = {"SOS_TEST_MODE": "1", "SOS_FAILPOINTS": "import.stored=kill"}

    assert run_import(node, first, keys | crash, *words).returncode not in (0, 1, 2)
    done = run_import(node, first, keys, *words)

    assert done.returncode == 0, done.stdout + done.stderr
    assert "Version ids change" in done.stdout
    assert "quota entries: 1 created" in done.stdout
    checks = ("--verify", "--deep", "--recheck", "--strict", "--version-map", map_path)
    assert not problems(import_from(node, tmp_path / "minio/drive{1...4}", "locked", *checks))
    rows = map(json.loads, map_path.read_text().splitlines())
    ids = {"null": "null"} | {row["source_version_id"]: row["version_id"] for row in rows}
    copied = record(s3)
    for bucket, versions in volume.served.items():
        copies = {(one.key, one.version_id): one for one in copied[bucket]}
        for old in versions:
            new = copies.pop((old.key, ids[old.version_id]))
            headers = {name: text for name, text in old.headers.items() if text}
            # MinIO gives a copy the checksum of parts that it lacks, so SOS replaces that one.
            keeps_checksum = old.checksums and old.key != "copy"
            assert new == replace(
                old,
                version_id=new.version_id,
                modified_ms=old.modified_ms // 1000 * 1000,  # SOS lists whole seconds.
                headers=headers,
                checksums=old.checksums if keeps_checksum else new.checksums,
            )
        assert not copies
    assert "s3:GetObject" in s3.get_bucket_policy(Bucket="plain")["Policy"]
    (rule,) = s3.get_bucket_lifecycle_configuration(Bucket="versioned")["Rules"]
    assert rule["Expiration"] == {"Days": 900}
    application = s3_client(node, "of-root", "secret-of-root")
    assert bodies(application, "locked")["held"] == b"held"
    assert files == {path: path.stat().st_ctime_ns for path in (tmp_path / "minio").rglob("*")}


def test_encrypted_object_is_named_and_its_remedy_completes_the_import(node, s3, tmp_path):
    def fill(store):
        old = store.client()
        versioned_bucket(old, "sealed")
        old.put_object(Bucket="sealed", Key="secret", Body=b"1", ServerSideEncryption="AES256")
        old.put_object(Bucket="sealed", Key="secret", Body=b"2")
        old.put_object(Bucket="sealed", Key="clear", Body=b"3")
        old.delete_object(Bucket="sealed", Key="clear")

    settings = {"MINIO_KMS_SECRET_KEY": "key:" + base64.b64encode(bytes(32)).decode()}
    (drive,) = make_volume(tmp_path, fill=fill, settings=settings).drives

    assert problems(import_from(node, drive, "sealed", "--dry-run")) == [("unreadable", "secret")]
    report = import_from(node, drive, "sealed")
    assert problems(report) == [("order", "secret"), ("unreadable", "secret")]
    assert "--from URL" in report["problems"][0]["message"]
    with serve_minio(tmp_path, settings, drives=[drive]) as minio:
        refused = run_import(node, str(drive), {})
        report = import_report(node, minio.endpoint, minio.variables, "sealed", "--decrypt")
    assert refused.returncode
    assert "MinIO is running on" in refused.stderr
    assert (report["totals"]["copied"], report["totals"]["unchanged"]) == (2, 2)
    assert not problems(report)
    import_from(node, drive, "sealed", "--delete", "--yes")
    assert len(s3.list_object_versions(Bucket="sealed")["Versions"]) == 3


@pytest.mark.parametrize("flags", [(), ("--no-compat",)])
def test_damage_is_named_and_deletes_no_copy(node, s3, tmp_path, flags):
    bucket = f"damaged-{len(flags)}"

    def fill(store):
        old = store.client()
        versioned_bucket(old, bucket)
        for key, body in (("body", content(MIB // 2)), ("body", b"newer"), ("meta", b"kept")):
            old.put_object(Bucket=bucket, Key=key, Body=body)

    (drive,) = make_volume(tmp_path, fill=fill, flags=flags).drives
    flip_byte(*drive.glob(f"{bucket}/body/*/part.1"))

    assert problems(import_from(node, drive, bucket)) == [("order", "body"), ("unreadable", "body")]
    flip_byte(drive / bucket / "meta/xl.meta")
    report = import_from(node, drive, bucket, "--skip-unreadable", "--delete", "--yes")

    assert problems(report) == [("unreadable", "body"), ("unreadable", "meta")]
    assert all("from a backup" in problem["message"] for problem in report["problems"])
    assert bodies(s3, bucket) == {"body": b"newer", "meta": b"kept"}


def test_writes_of_an_invisible_minio_fail_the_import(node, tmp_path, monkeypatch):
    monkeypatch.setattr(
        "sos.tools.movers.importer.sources.local_store.running_programs", lambda _: ()
    )
    with serve_minio(tmp_path, program=program(NEWEST)) as minio:
        old = minio.client()
        old.create_bucket(Bucket="busy")
        change_after_listing(monkeypatch, lambda: old.put_object(Bucket="busy", Key="new"))
        (problem,) = import_from(node, tmp_path / "drive", "busy")["problems"]

    assert "MinIO used its drives" in problem["message"]


# --- plain folders --------------------------------------------------------------------------------
def test_folder_is_imported_and_a_second_run_copies_the_difference(node, s3, tmp_path):
    folder = tmp_path / "site"
    files = {"a.HTML": b"<p>", "d/é +%20\\?.tar.gz": content(3 * MIB), ".x/new\nline": b""}
    write(folder, files)
    (folder / "empty").mkdir()
    os.utime(folder / "a.HTML", (0, 1_000_000_000))

    report = import_from(node, tmp_path, "site", "--deep", "--strict")

    assert not problems(report)
    assert not report["totals"]["verified_by_size_only"]
    assert bodies(s3, "site") == files | {"empty/": b""}
    heads = [s3.head_object(Bucket="site", Key=key) for key in files]
    types = ["text/html", "application/gzip", "application/octet-stream"]
    assert [head["ContentType"] for head in heads] == types
    assert heads[0]["LastModified"].timestamp() == 1_000_000_000
    assert heads[0]["ETag"].strip('"') == hashlib.md5(b"<p>").hexdigest()
    write(folder, {"a.HTML": b"<b>"})
    shutil.rmtree(folder / ".x")
    differences = [("different", "a.HTML"), ("extra", ".x/new\nline")]
    assert problems(import_from(node, tmp_path, "site", "--verify")) == differences
    totals = import_from(node, tmp_path, "site", "--delete", "--yes", "--recheck")["totals"]
    assert (totals["copied"], totals["deleted"], totals["unchanged"]) == (1, 1, 2)


def test_refused_folder_name_is_imported_by_the_advised_command(node, s3, tmp_path):
    files = {"index.html": b"<p>", "css/a.css": b"p", ".well-known/a": b"1"}
    write(tmp_path / "Tax 2024", files)

    refused = run_import(node, str(tmp_path), {})
    advice = re.search("3 to 63 characters.*`sos import --from (.*) BUCKET`", refused.stdout)
    folder, flag = shlex.split(advice[1])
    done = run_import(node, folder, {}, flag, "tax", "--deep")

    assert (refused.returncode, done.returncode) == (1, 0), done.stdout + done.stderr
    assert bodies(s3, "tax") == files


def test_files_of_a_running_store_are_not_imported(node, s3):
    write(node.data, {"fixtures/identity": b"mine"})
    before = {bucket["Name"] for bucket in s3.list_buckets()["Buckets"]}

    done = run_import(node, str(node.data), {})
    nested = run_import(node, str(node.data.parent), {}, "--into", "nested")
    inside = run_import(node, str(node.data / "catalog"), {}, "--into", "inside")

    assert done.returncode == 0, done.stdout + done.stderr
    assert f"'{node.data.name}/blobs'" in nested.stdout
    assert "a store's own files" in inside.stderr
    after = {bucket["Name"] for bucket in s3.list_buckets()["Buckets"]}
    assert after - before == {"fixtures", "nested"}
    below = [key for key in bodies(s3, "nested") if key.startswith(f"{node.data.name}/")]
    assert below == [f"{node.data.name}/fixtures/identity"]


def test_emptied_folder_stops_all_deletions_until_it_is_accepted(node, s3, tmp_path):
    write(tmp_path, {"albums/kept": b"1", "albums/gone": b"2", "music/disk/song": b"3"})
    (tmp_path / "unused").mkdir()
    assert run_import(node, str(tmp_path), {}, "--delete").returncode == 0
    (tmp_path / "albums/gone").unlink()
    (tmp_path / "music/disk/song").unlink()

    refused = run_import(node, str(tmp_path), {}, "--delete", "--yes")
    planned = import_from(node, tmp_path, "music", "--delete", "--dry-run")

    assert refused.returncode == 1
    assert f"empty in '{tmp_path / 'music'}', so" in refused.stderr
    assert "--allow-empty" in planned["notes"][0]
    assert (len(bodies(s3, "albums")), bodies(s3, "music")) == (2, {"disk/song": b"3"})
    assert run_import(node, str(tmp_path), {}, "--delete", "--allow-empty").returncode == 0
    assert (len(bodies(s3, "albums")), bodies(s3, "music")) == (1, {"disk/": b""})


def test_links_special_files_and_invalid_names_are_reported(node, s3, tmp_path):
    root, long_key = tmp_path / "root", "/".join(["n" * 250] * 5)
    write(tmp_path, {"outside/file": b"private", "root/stray": b"", "root/No Bucket/a": b""})
    write(root / "odd", {"good": b"1", "latin-\udce9": b"2", "\udcff/a": b"3", long_key: b"4"})
    (root / "odd/to-file").symlink_to(tmp_path / "outside/file")
    (root / "odd/to-folder").symlink_to(tmp_path / "outside")
    (root / "linked").symlink_to(tmp_path / "outside")
    os.mkfifo(root / "odd/pipe")

    done = run_import(node, str(root), {})

    assert done.returncode == 1
    names = ("latin-", "udcff", long_key, "to-file", "to-folder", "'pipe'", "stray", "'linked'")
    assert [done.stdout.count(name) for name in (*names, "] No Bucket")] == [1] * 9, done.stdout
    assert bodies(s3, "odd") == {"good": b"1"}
    assert problems(import_from(node, root, "linked")) == [("bucket", "")]


def test_files_that_change_after_the_listing_are_not_stored(node, s3, tmp_path, monkeypatch):
    folder = tmp_path / "root/moving"
    write(folder, dict.fromkeys(["d/a", "file", "grows", "gone"], b"old"))

    def change():
        for name in ("d", "file"):
            (folder / name).symlink_to((folder / name).rename(tmp_path / name))
        write(folder, {"grows": b"longer"})
        (folder / "gone").unlink()

    change_after_listing(monkeypatch, change)
    report = import_from(node, folder.parent, "moving")

    assert {key for _, key in problems(report)} == {"d", "d/a", "file", "grows"}
    assert bodies(s3, "moving") == {}


def test_filesystem_mode_keeps_the_attributes_in_fs_json(node, s3, tmp_path):
    etag = hashlib.md5(b"text").hexdigest()
    meta = {"etag": etag, "content-type": "a/b", "X-Amz-Meta-By": "me", "X-Amz-Tagging": "k=v"}
    documents = {
        "full": {"version": "1.0.2", "meta": meta},
        "edited": {"meta": {"etag": "1" * 32}},
        "packed": {"meta": {"X-Minio-Internal-compression": "s2"}},
        "broken": [],
    }
    write(tmp_path / "legacy", dict.fromkeys([*documents, "bare"], b"text"))
    system = {f"buckets/legacy/{key}/fs.json": each for key, each in documents.items()}
    public = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject"}
    public["Resource"] = "arn:aws:s3:::legacy/*"
    system["buckets/legacy/policy.json"] = {"Version": "2012-10-17", "Statement": [public]}
    system["format.json"] = {"version": "1", "format": "fs", "id": "x", "fs": {"version": "2"}}
    write(tmp_path / ".minio.sys", {key: json.dumps(each).encode() for key, each in system.items()})

    report = import_from(node, tmp_path, "legacy", "--identities", "--account", "root")

    unreadable = [("unreadable", key) for key in ("broken", "edited", "packed")]
    assert problems(report) == unreadable
    assert public["Resource"] in s3.get_bucket_policy(Bucket="legacy")["Policy"]
    assert "move its fs.json away" in str(report["problems"])
    assert bodies(s3, "legacy") == {"bare": b"text", "full": b"text"}
    head = s3.head_object(Bucket="legacy", Key="full")
    assert (head["ContentType"], head["Metadata"], head["TagCount"]) == ("a/b", {"by": "me"}, 1)


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ("@/absent", "or a directory"),
        ("@", "give --from the drives"),
        ("@/drive/photos", "give --from the drives"),
        ("@/drive", "format.json"),
        ("@/tree @/tree/kept", "format.json"),
        ("@/drive --into kept", "give --from the drives"),
        ("@/tree --into Kept", "3 to 63 characters"),
        ("@/tree --bucket Kept", "--into BUCKET"),
        ("@/tree --into kept --bucket kept", "leave out --bucket"),
        ("@/tree @/tree/kept --into kept", "one directory"),
        ("@/tree --allow-empty", "needs --delete"),
        ("@/tree --identities", "leave out --identities"),
        ("@/tree --version-map @/tree/kept/file", "name another file"),
        ("@/tree --version-map @/absent/map", "name another file"),
        ("@/tree --version-map @/map --dry-run", "writes no map"),
    ],
)
def test_bad_input_is_refused_before_any_change(node, s3, tmp_path, words, message):
    write(tmp_path, {"drive/.minio.sys/a": b"", "drive/photos/a": b"", "tree/kept/file": b"mine"})
    source, *flags = words.replace("@", str(tmp_path)).split()

    done = run_import(node, source, {}, *flags)

    assert done.returncode
    assert message in done.stderr
    assert (tmp_path / "tree/kept/file").read_bytes() == b"mine"
    assert "kept" not in [bucket["Name"] for bucket in s3.list_buckets()["Buckets"]]


def test_damaged_version_in_a_long_history_holds_back_only_newer_ones(node, s3, tmp_path):
    written = [content(1000 + number) for number in range(40)]
    written[5] = b"the damaged version" * 10

    def fill(store):
        old = store.client()
        versioned_bucket(old, "deep")
        for body in written:
            old.put_object(Bucket="deep", Key="k", Body=body)

    def stored():
        listed = s3.list_object_versions(Bucket="deep")["Versions"][::-1]
        target = {"Bucket": "deep", "Key": "k"}
        return [
            s3.get_object(**target, VersionId=row["VersionId"])["Body"].read() for row in listed
        ]

    (drive,) = make_volume(tmp_path, fill=fill).drives
    meta = drive / "deep/k/xl.meta"
    meta.write_bytes(meta.read_bytes().replace(b"the damaged", b"THE DAMAGED"))

    report = import_from(node, drive, "deep")

    assert problems(report) == [("order", "k")] * 34 + [("unreadable", "k")]
    assert stored() == written[:5]

    report = import_from(node, drive, "deep", "--skip-unreadable")

    assert problems(report) == [("unreadable", "k")]
    assert stored() == written[:5] + written[6:]


def test_the_report_says_what_clients_will_miss(node, s3, tmp_path):
    def fill(store):
        old = store.client()
        versioned_bucket(old, "missed")
        old.put_object(Bucket="missed", Key="replaced", Body=b"older")
        for key in ("replaced", "single"):
            old.put_object(Bucket="missed", Key=key, Body=content(MIB // 2))
        old.create_multipart_upload(Bucket="missed", Key="unfinished")

    (drive,) = make_volume(tmp_path, fill=fill).drives
    for part in drive.glob("missed/*/*/part.1"):
        flip_byte(part)

    report = import_from(node, drive, "missed", "--skip-unreadable")

    assert bodies(s3, "missed") == {}
    assert "1 key ('replaced') with a delete marker" in str(report["notes"])
    assert "multipart uploads" in str(report["notes"])


def test_a_key_is_withheld_until_its_newest_version_is_copied(node, s3, tmp_path):
    large = content(MIB // 2)
    histories = {"last": [b"older", large], "middle": [b"older", large, b"newest"]}

    def fill(store):
        old = store.client()
        versioned_bucket(old, "withheld")
        for key, history in histories.items():
            for body in history:
                old.put_object(Bucket="withheld", Key=key, Body=body)

    (drive,) = make_volume(tmp_path, fill=fill).drives
    parts = {part: part.read_bytes() for part in drive.glob("withheld/*/*/part.1")}
    for part in parts:
        flip_byte(part)

    versioned_bucket(s3, "withheld")
    succeed(node, "bucket", "changes", "enable", "withheld")
    for flags in ((), ("--delete",)):
        assert run_import(node, str(drive), {}, *flags).returncode == 1
        assert bodies(s3, "withheld") == {}
        listed = s3.list_object_versions(Bucket="withheld")
        assert (len(listed["Versions"]), len(listed["DeleteMarkers"])) == (2, 2)

    verified = run_import(node, str(drive), {}, "--verify")
    events = [event.type for event in Client(s3).changes("withheld").poll() if event.key == "last"]
    assert (events, verified.stdout.count("lacked the newest")) == (["created", "deleted"], 2)

    for part, intact in parts.items():
        part.write_bytes(intact)
    for flags in ((), ("--verify", "--deep")):
        done = run_import(node, str(drive), {}, *flags)
        assert done.returncode == 0, done.stdout
    assert bodies(s3, "withheld") == {"last": large, "middle": b"newest"}
    assert "DeleteMarkers" not in s3.list_object_versions(Bucket="withheld")


def test_a_converted_volume_is_never_reported_as_complete(node, s3, tmp_path):
    def fill(store):
        store.client().create_bucket(Bucket="converted")
        store.client().put_object(Bucket="converted", Key="early", Body=b"early")

    (drive,) = make_volume(tmp_path, fill=fill).drives
    (drive / ".sos").mkdir()
    (drive / ".sos/identity").touch()

    for flags in ((), ("--verify", "--deep")):
        done = run_import(node, str(drive), {}, *flags)
        assert done.returncode == 1
        assert f"[listing] {drive} holds a converted store" in done.stdout
        assert "compared 1 version at the source with 1 in SOS: 1 equal" in done.stdout
        assert "1 versions" not in done.stdout + done.stderr
    assert bodies(s3, "converted") == {"early": b"early"}
