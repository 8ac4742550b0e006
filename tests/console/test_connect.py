"""Real clients run the Connect page's snippets and files, against a node with ``--https true``."""

import os
import shlex
import subprocess
import sys
from types import SimpleNamespace

import pytest
from playwright.sync_api import expect

from tests.support.browser import Visitor, visit
from tests.support.cluster.generated_https import generated_https_node
from tests.support.cluster.nodes import REPOSITORY, ROOT_ACCESS_KEY, ROOT_SECRET_KEY
from tests.support.console.forms import press

CLIENTS = REPOSITORY / ".clients"
FOLDER = 'it\'s "$HOME" & é/'
PYTHON = shlex.quote(sys.executable)
# The part of .clients that a snippet needs, and the command that reads it from standard input.
RUNNERS = {
    "AWS CLI": ("small", "sh -e"),
    "Python": (None, PYTHON),
    "JavaScript": ("javascript", "node --input-type=module"),
    "rclone": ("conda", "sh -e"),
    "mc": ("conda", "sh -e"),
    "s3cmd": ("small", "sh -e"),
    "curl": (None, "sh -e"),
}


def shell(home, script, text=""):
    variables = {
        "HOME": str(home),
        "PATH": f"{CLIENTS}/small/bin:{CLIENTS}/conda/bin:{os.environ['PATH']}",
        "LANG": "C.UTF-8",
        "AWS_EC2_METADATA_DISABLED": "true",
    }
    done = subprocess.run(
        ["/bin/sh", "-ec", script],
        input=text,
        cwd=home,
        env=variables,
        capture_output=True,
        text=True,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def download(page, label, home):
    with page.expect_download() as started:
        page.locator(".button", has_text=label).click()
    started.value.save_as(home / started.value.suggested_filename)


@pytest.fixture(scope="module")
def site(browser, tmp_path_factory):
    """The open Connect ``page``, and a ``home`` directory with everything that it offers."""
    home = tmp_path_factory.mktemp("home")
    (home / "node_modules").symlink_to(CLIENTS / "javascript" / "node_modules")
    with generated_https_node(tmp_path_factory.mktemp("node"), "--buckets=photos") as served:
        visitor = Visitor(browser, served.url, ignore_https_errors=True)
        with visitor.context:
            visitor.sign_in(ROOT_ACCESS_KEY, ROOT_SECRET_KEY)
            page = visitor.page
            visit(page, "/connect")
            expect(page.get_by_label("Snippet")).to_contain_text("s3://photos/")
            download(page, "Download sos-ca.crt", home)
            press(page, "Create key")
            page.get_by_label("All buckets").check()
            press(page, "Create")
            download(page, "Download sos.env", home)
            download(page, "Download AWS profile", home)
            press(page, "Done")
            page.evaluate(
                """async (key) => {
                  const { s3 } = await import("./lib/s3.js");
                  await s3("PUT", { bucket: "photos", key, body: "x" });
                }""",
                f"{FOLDER}cat.jpg",
            )
            page.get_by_label("Bucket and folder").fill(f"photos/{FOLDER}")
            yield SimpleNamespace(page=page, home=home, served=served)
        assert visitor.problems == []


@pytest.mark.parametrize("client", RUNNERS)
def test_snippet_lists_the_folder(site, client):
    part, runner = RUNNERS[client]
    if part and not (CLIENTS / part / "installed").exists():
        pytest.skip(f"{client} is not installed: run python3 scripts/clients.py --install")
    press(site.page, client)
    snippet = site.page.get_by_label("Snippet").text_content()
    load = site.page.get_by_role("region", name="Key").locator("pre").text_content()
    assert "cat.jpg" in shell(site.home, f"{load}\n{runner}", snippet)


def test_profile_has_the_key_and_the_endpoint(site):
    endpoint = site.page.get_by_label("S3 endpoint").input_value()
    program = f"""if True:
        import boto3
        s3 = boto3.Session(profile_name="sos").client("s3", verify="sos-ca.crt")
        assert s3.meta.endpoint_url == {endpoint!r}
        print(s3.list_buckets())
    """
    script = f"mkdir -p .aws; cat sos-credentials.ini >> .aws/credentials; {PYTHON}"
    assert "photos" in shell(site.home, script, program)


def test_commands_trust_the_authority_in_the_data_directory(site):
    command = f"{PYTHON} -m sos bucket list --data {shlex.quote(str(site.served.node.data))}"
    for flags in ("", f"--admin {site.served.url}"):
        assert "photos" in shell(site.home, f"cd {shlex.quote(str(REPOSITORY))}; {command} {flags}")


def test_downloaded_certificate_has_the_logged_fingerprint_and_no_key(site):
    command = site.page.get_by_text("openssl x509").text_content()
    _, fingerprint = shell(site.home, command).strip().split("=")
    assert fingerprint in site.served.node.log_path.read_text()
    assert "PRIVATE" not in (site.home / "sos-ca.crt").read_text()
