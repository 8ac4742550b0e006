"""The release script's refusals and summary, the workflow's privileges, and Windows checkouts."""

import re
import shutil
import signal
import subprocess
import sys
import tomllib
from argparse import Namespace

import pytest
import yaml

from sos import __version__
from tests.support.manual import ROOT

with pytest.MonkeyPatch.context() as patch:
    patch.syspath_prepend(ROOT / "scripts")
    import release

SLOW_CLEANUP = """
import time
try:
    print("started", flush=True)
    while True:
        time.sleep(0.1)
except KeyboardInterrupt:
    time.sleep(0.5)
    print("cleaned up")
"""


def copy(names, target):
    for name in names:
        (target / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, target / name)


@pytest.fixture
def released(tmp_path):
    copy(dict(release.VERSION_LINES), tmp_path)
    (tmp_path / "CHANGELOG.md").write_text(f"## {__version__}\n")
    assert release.agreed_version(tmp_path, f"v{__version__}") == __version__
    return tmp_path


def test_versions_agree():
    assert release.agreed_version(ROOT, None) == __version__


def test_images_and_workflows_use_the_python_of_the_project():
    version = (ROOT / ".python-version").read_text().strip()

    assert version == release.image.PYTHON_VERSION
    for file in ("Dockerfile", ".github/workflows/ci.yml", ".github/workflows/release.yml"):
        assert set(re.findall(r"python:([\d.]+)-", (ROOT / file).read_text())) == {version}, file


@pytest.mark.parametrize("file", dict(release.VERSION_LINES))
def test_file_with_another_version_is_named(released, file, capsys):
    (released / file).write_text((released / file).read_text().replace(__version__, "0.0.1"))
    with pytest.raises(SystemExit):
        release.agreed_version(released, None)
    assert f"{file} has 0.0.1" in capsys.readouterr().err.replace("version ", "")


@pytest.mark.parametrize("tag", ["", "v0.0.1", __version__, f"v{__version__}-rc1"])
def test_other_tag_is_refused(released, tag):
    with pytest.raises(SystemExit):
        release.agreed_version(released, tag)


def test_unreleased_changelog_is_refused(released):
    (released / "CHANGELOG.md").write_text(f"## {__version__} (unreleased)\n")
    with pytest.raises(SystemExit):
        release.agreed_version(released, f"v{__version__}")


@pytest.mark.parametrize(
    ("error", "strict", "expected"),
    [
        (release.Skipped, False, (True, ["skipped: why"])),
        (release.Skipped, True, (False, ["skipped: why"])),
        (release.Failed, False, (False, ["FAILED: why"])),
    ],
)
def test_unfinished_part_is_reported_and_leaves_no_files(
    monkeypatch, tmp_path, error, strict, expected
):
    def build_chart(build):
        (build.output / "untested.tgz").touch()
        raise error("why")

    monkeypatch.setattr(release, "DIST", tmp_path)
    monkeypatch.setitem(release.PARTS, "chart", build_chart)
    (tmp_path / "chart" / "earlier").mkdir(parents=True)

    assert release.run_part("chart", __version__, Namespace(strict=strict)) == expected
    assert list(tmp_path.iterdir()) == []


def test_ctrl_c_lets_a_program_clean_up():
    code = (
        "import image, signal, sys; signal.signal(signal.SIGINT, signal.default_int_handler);"
        "image.call(sys.executable, '-c', sys.argv[1])"
    )
    command = [sys.executable, "-c", code, SLOW_CLEANUP]
    with subprocess.Popen(command, cwd=ROOT / "scripts", stdout=subprocess.PIPE) as script:
        assert script.stdout.readline() == b"started\n"
        script.send_signal(signal.SIGINT)
        assert script.stdout.read() == b"cleaned up\n"


def test_jobs_that_publish_follow_all_tests_and_have_no_checkout():
    workflow = yaml.safe_load((ROOT / ".github/workflows/release.yml").read_text())
    jobs = workflow["jobs"]
    privileged = {name: job["permissions"] for name, job in jobs.items() if "permissions" in job}

    assert workflow["permissions"] == {"contents": "read"}
    assert privileged == {
        "publish-containers": {"packages": "write"},
        "publish-python": {"id-token": "write"},
    }
    assert set(jobs["publish-containers"]["needs"]) == jobs.keys() - privileged.keys()
    assert jobs["publish-python"]["needs"] == "publish-containers"
    assert not any("checkout" in str(jobs[name]) for name in privileged)


@pytest.mark.parametrize("url", [None, "https://example.com/owner/sos"])
def test_package_page_has_no_relative_link(tmp_path, url):
    copy(["README.md", "pyproject.toml"], tmp_path)

    release.prepare_package_page(tmp_path, "1.2.3", url)

    page = (tmp_path / "README.md").read_text("utf-8")
    project = tomllib.loads((tmp_path / "pyproject.toml").read_text("utf-8"))["project"]
    assert re.findall(r'(?:\]\(|\]: |src="|href=")(?!https?:|#)\S+', page) == []
    assert project.get("urls", {}).get("Source") == url
    for link in (f"]({url}/blob/v1.2.3/docs/index.md)", f"]({url}/raw/v1.2.3/docs/images/"):
        assert (link in page) == bool(url)


@pytest.mark.parametrize("tags", [["1.2.3", "latest"], ["1.3.0rc1"]])
def test_only_a_final_release_becomes_the_latest_image(tags):
    workflow = yaml.safe_load((ROOT / ".github/workflows/release.yml").read_text())
    script = 'podman() { echo "$@"; }; helm() { :; }; GITHUB_REPOSITORY_OWNER=Owner\n'
    script += f"GITHUB_REF_NAME=v{tags[0]}\n"
    script += workflow["jobs"]["publish-containers"]["steps"][-1]["run"]

    calls = subprocess.check_output(["bash", "-euc", script], text=True)

    pushed = re.findall(r"docker://\S+/owner/(\S+)", calls)
    assert pushed == [f"{name}:{tag}" for name in ("sos", "sos-minio") for tag in tags]


def test_checkout_with_autocrlf_changes_no_byte(tmp_path):
    folders = ("deploy", "docs/images", "tests/unit/golden")
    paths = [path for folder in folders for path in (ROOT / folder).rglob("*") if path.is_file()]
    names = [path.relative_to(ROOT) for path in paths]
    copy([".gitattributes", *names], tmp_path)
    for command in ("init", "add --force .", "checkout-index --all --prefix=windows/"):
        git = ["git", "-c", "core.autocrlf=true", *command.split()]
        subprocess.run(git, cwd=tmp_path, check=True, capture_output=True)

    for name in names:
        assert (tmp_path / "windows" / name).read_bytes() == (tmp_path / name).read_bytes(), name
