"""Runs the recipes of docs/guides/clients.md with the real programs.

Each block runs as printed, except for its addresses and the keys of the second store.
"""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
import threading
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest
from playwright.sync_api import Error as PageError

from tests.support.browser import find_chromium, launch_chromium
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster
from tests.support.cluster.operator import s3_client
from tests.support.manual import ROOT, read_recipes

with pytest.MonkeyPatch.context() as patch:
    patch.syspath_prepend(ROOT / "scripts")
    import clients

pytestmark = pytest.mark.timeout(300)

# A new block fails here until it has a name and a test.
BACKEND, RESTIC, DELTA, SIGN_FORM, UPLOAD, REMOTES, COPY = (each.code for each in read_recipes())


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


def test_rclone_copies_the_state_of_the_snapshot(node, run, tmp_path, tmp_path_factory, mode_flags):
    s3_client(node).put_object(Bucket="my-bucket", Key="a", Body=b"old", Metadata={"by": "me"})
    overwrite = "printf newer > a; rclone copyto a sos:my-bucket/a\n"
    script = COPY.replace("rclone copy ", f"{overwrite}rclone copy ")
    config = tmp_path / ".config/rclone/rclone.conf"
    config.parent.mkdir(parents=True)

    with Cluster(tmp_path_factory.mktemp("offsite"), count=1, flags=mode_flags) as offsite:
        offsite.start()
        remotes = localized(REMOTES, node, {"https://s3.example.com": offsite.nodes[0].endpoint})
        remotes = remotes.replace("OFFSITE_KEY", ROOT_ACCESS_KEY)
        config.write_text(remotes.replace("OFFSITE_SECRET", ROOT_SECRET_KEY))
        folder = re.search(r"copy-\d+-\d+", run(script, "conda"))[0]
        copy = s3_client(offsite.nodes[0]).get_object(Bucket="copies", Key=f"{folder}/a")

        assert (copy["Body"].read(), copy["Metadata"]["by"]) == (b"old", "me")
    assert read(node, "a") == b"newer"
