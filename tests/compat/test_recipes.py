"""Runs the recipes of docs/guides/clients.md with the real programs.

Each block runs as printed, except for its addresses and the keys of the second store.
"""

import json
import os
import re
import shlex
import subprocess
import sys
import threading
import time
from collections import Counter
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest
from playwright.sync_api import Error as PageError

from tests.support.browser import find_chromium, launch_chromium
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster
from tests.support.cluster.objects import until
from tests.support.cluster.operator import s3_client
from tests.support.manual import ROOT, read_recipes
from tests.support.s3.minio import serve_minio
from tests.support.s3.minio_volumes import put_parts

with pytest.MonkeyPatch.context() as patch:
    patch.syspath_prepend(ROOT / "scripts")
    import clients

pytestmark = pytest.mark.timeout(300)

# A new block fails here until it has a name and a test.
BACKEND, RESTIC, DELTA, SIGN_FORM, UPLOAD, REMOTES, PREPARE, SYNC, RESTORE = (
    recipe.code for recipe in read_recipes()
)


@pytest.fixture(scope="module")
def node(tmp_path_factory, mode_flags):
    with Cluster(tmp_path_factory.mktemp("recipes"), count=1, flags=mode_flags) as cluster:
        cluster.start()
        s3_client(cluster.nodes[0]).create_bucket(Bucket="my-bucket")
        yield cluster.nodes[0]


@pytest.fixture
def run(node, tmp_path):
    """Runs code with a group of clients on the PATH, and returns the output."""

    def run(code, group=None, interpreter=("bash", "-eu")):
        if group and not clients.is_installed(group):
            pytest.skip(f"{group} is not installed: see scripts/clients.py")
        path = [clients.HOME / group / "bin"] if group else []
        path += [Path(sys.executable).parent, os.defpath]
        environment = clients.client_environment(str(tmp_path), (ROOT_ACCESS_KEY, ROOT_SECRET_KEY))
        environment["PATH"] = os.pathsep.join(map(str, path))
        environment["AWS_ENDPOINT_URL"] = node.endpoint
        environment["RESTIC_PASSWORD"] = "typed at the prompt"
        done = subprocess.run(
            [*interpreter, "-c", code],
            env=environment,
            cwd=tmp_path,
            capture_output=True,
            text=True,
            timeout=200,
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    return run


@pytest.fixture
def site(tmp_path):
    """The origin of a web server other than the node."""
    handler = partial(SimpleHTTPRequestHandler, directory=tmp_path)
    with ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


def localized(code, node, others=None):
    """Replace every origin. An unknown origin raises KeyError, so it is never contacted."""
    origins = {"http://127.0.0.1:9000": node.endpoint} | (others or {})
    return re.sub(r"https?://[\w.:-]+", lambda found: origins[found[0]], code)


def read(node, key):
    return s3_client(node).get_object(Bucket="my-bucket", Key=key)["Body"].read()


def test_opentofu_stores_and_locks_its_state(node, run, tmp_path):
    (tmp_path / "backend.tf").write_text(localized(BACKEND, node))
    (tmp_path / "main.tf").write_text('output "answer" { value = 42 }\n')

    run("tofu init; tofu apply -auto-approve", "opentofu")

    assert json.loads(read(node, "terraform.tfstate"))["outputs"]["answer"]["value"] == 42
    s3_client(node).put_object(Bucket="my-bucket", Key="terraform.tfstate.tflock", Body=b"{}")
    assert "Error acquiring the state lock" in run("! tofu apply -auto-approve 2>&1", "opentofu")


def test_restic_restores_a_directory(node, run, tmp_path):
    (tmp_path / "documents").mkdir()
    (tmp_path / "documents/letter").write_text("hello")

    run(localized(RESTIC, node), "conda")

    assert (tmp_path / "restored/documents/letter").read_text() == "hello"


def test_delta_table_gets_a_version_for_each_run(node, run):
    assert [run(localized(DELTA, node), "delta", ["python"]) for _ in range(2)] == ["0\n", "1\n"]


def test_browser_uploads_within_the_signed_size(node, run, site):
    if (program := find_chromium()) is None:
        pytest.skip("Chromium is not installed")
    code = localized(SIGN_FORM, node, {"https://app.example.com": site})
    form = json.loads(run(f"{code}import json; print(json.dumps(form))", None, ["python"]))
    upload = "([form, size]) => upload(form, new File(['x'.repeat(size)], 'me.png'))"

    with launch_chromium(program) as browser:
        page = browser.new_page()
        page.goto(site)
        page.add_script_tag(content=UPLOAD)
        page.evaluate(upload, [form, 3])
        with pytest.raises(PageError, match="EntityTooLarge"):
            page.evaluate(upload, [form, 1_000_001])

    assert read(node, "avatars/42") == b"xxx"


@pytest.fixture
def offsite(node, run, tmp_path):
    """A client of real MinIO, which is set up as the recipe says. `my-bucket` starts empty."""
    if not clients.is_installed("conda"):
        pytest.skip("conda is not installed: see scripts/clients.py")
    config = tmp_path / ".config/rclone/rclone.conf"
    config.parent.mkdir(parents=True)
    with serve_minio(tmp_path / "minio") as minio:
        remotes = localized(REMOTES, node, {"https://s3.example.com": minio.endpoint})
        remotes = remotes.replace("OFFSITE_KEY", minio.access_key)
        config.write_text(remotes.replace("OFFSITE_SECRET", minio.secret_key))
        run(f"rclone delete sos:my-bucket\n{PREPARE}", "conda")
        yield minio.client()


def contents(s3, bucket):
    keys = [entry["Key"] for entry in s3.list_objects_v2(Bucket=bucket).get("Contents", [])]
    return {key: s3.get_object(Bucket=bucket, Key=key)["Body"].read() for key in keys}


def count_versions(s3):
    return Counter(entry["Key"] for entry in s3.list_object_versions(Bucket="my-copy")["Versions"])


def test_rclone_copies_the_state_of_the_snapshot(node, run, offsite):
    s3_client(node).put_object(Bucket="my-bucket", Key="a", Body=b"old", Metadata={"by": "me"})
    overwrite = "printf newer > a; rclone copyto a sos:my-bucket/a\n"

    run(SYNC.replace("rclone sync ", f"{overwrite}rclone sync ", 1), "conda")

    copy = offsite.get_object(Bucket="my-copy", Key="a")
    assert (copy["Body"].read(), copy["Metadata"]["by"]) == (b"old", "me")
    assert read(node, "a") == b"newer"
    assert "copy-" not in run("sos snapshot list my-bucket")


def test_rclone_uploads_only_changes_and_restores_an_earlier_run(node, run, offsite):
    s3 = s3_client(node)
    same_time = {"Bucket": "my-bucket", "Key": "same-time", "Metadata": {"mtime": "1700000000"}}
    for key in ("kept", "deleted", "a b+ü/%41"):
        s3.put_object(Bucket="my-bucket", Key=key, Body=b"first")
    s3.put_object(**same_time, Body=b"first")
    s3.put_object(Bucket="my-bucket", Key="class-that-minio-lacks", StorageClass="STANDARD_IA")
    for key in ("kept-parts", "same-size-parts"):
        put_parts(s3, "my-bucket", key, {1: 5 << 20, 2: 10})
    first_state = contents(s3, "my-bucket")
    run(SYNC, "conda")
    between_runs = int(time.time()) + 1
    until(lambda: time.time() > between_runs + 1, "a later second", 10)

    s3.put_object(**same_time, Body=b"later")
    put_parts(s3, "my-bucket", "same-size-parts", {1: (5 << 20) + 1, 2: 9})
    s3.put_object(Bucket="my-bucket", Key="added", Body=b"later")
    s3.delete_object(Bucket="my-bucket", Key="deleted")
    run(SYNC, "conda")

    assert contents(offsite, "my-copy") == contents(s3, "my-bucket")
    uploaded_again = {key for key, count in count_versions(offsite).items() if count > 1}
    assert uploaded_again == {"same-time", "same-size-parts"}
    instant = time.strftime("%FT%TZ", time.gmtime(between_runs))
    run(re.sub(r"\d{4}-\S+Z", instant, RESTORE), "conda")
    assert contents(s3, "restored") == first_state


def test_failed_copy_fails_the_script_and_leaves_no_snapshot(node, run, offsite):
    s3_client(node).put_object(Bucket="my-bucket", Key="a", Body=b"a")
    wrong_secret = "RCLONE_CONFIG_OFFSITE_SECRET_ACCESS_KEY=wrong"

    output = run(f"! {wrong_secret} bash -c {shlex.quote(SYNC)}", "conda")

    assert "created the snapshot" in output
    assert "copy-" not in run("sos snapshot list my-bucket")
