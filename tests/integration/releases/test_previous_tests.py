"""The previous release's black-box tests pass against the current build.

``is_black_box`` chooses the files of ``FOLDERS``. Cases with the mark `long` are left out, and
those that need a program from ``.clients/`` or a still older release skip themselves.
That is true for most of the folders ``helm`` and ``minio``, so they do not run.
"""

import os
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple
from xml.etree import ElementTree

import pytest

import sos
from tests.support.cluster.nodes import REPOSITORY, ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster
from tests.support.release.previous_tests import adapt_imports, build_tree, is_black_box

pytestmark = pytest.mark.timeout(1800)  # Each of the release's tests has its own limit.

FOLDERS = (
    *("access", "admin", "disks", "encryption", "erasure", "feed", "identity", "membership"),
    *("mirror", "moves", "node", "replication", "s3", "tools", "transfer"),
)
# Files and cases below tests/ that do not run. A change of behaviour must be in the changelog.
EXCEPTIONS = {
    "compat/test_guide_examples.py": "It tests the manual, with other projects' programs.",
    "compat/test_other_stores.py": "It needs MinIO, and tests the commands against that.",
    "compat/test_recipes.py": "It tests the manual, with other projects' programs.",
    "integration/admin/test_console_api.py::test_cluster_page_shows_status_traffic_and_findings": (
        "The console's own requests are not pinned. Its charts now come from the usage records."
    ),
    "integration/admin/test_image.py": "It builds that release's image.",
    "integration/admin/test_operator.py": "It runs that release's scripts.",
    "integration/disks/test_loop_syncs.py": "It finds that release's module names in call stacks.",
    **{
        f"integration/encryption/test_sse_api.py::{case}": "aws:kms is now accepted."
        for case in (
            "test_invalid_headers_store_nothing[change9-",
            "test_invalid_headers_store_nothing[change10-",
            "test_unsupported_configuration_is_refused[default0-",
        )
    },
    "integration/identity/test_rights.py::test_prefix_limits_a_user_and_set_access_replaces_it": (
        "A grant to write under a prefix now includes its history, and `sos user list` says so."
    ),
    "integration/mirror/test_protection.py::"
    "test_a_promotion_without_the_source_keeps_pause_quota_and_encryption": (
        "A promotion without the source now notes the age of the source's rights."
    ),
    "integration/mirror/test_rights.py::"
    "test_every_check_names_what_was_revoked_and_its_commands_correct_it": (
        "A promotion without the source now notes the age of the source's rights."
    ),
    "integration/moves/test_leading_slash.py::test_each_move_carries_the_setting_or_reports_it": (
        "An identity's Deny no longer keeps a copy of a bucket from dropping leading slashes."
    ),
    "integration/transfer/test_import_minio.py": "It needs MinIO.",
    "integration/transfer/test_import_stores.py": "It needs MinIO, Garage and SeaweedFS.",
}
WHICH_BUILD = f"""
import os, pathlib, sos
from tests.support.cluster import fork_server, nodes

def test_build(tmp_path):
    version = {sos.__version__!r}
    assert pathlib.Path(sos.__file__).samefile({str(REPOSITORY / "sos/__init__.py")!r})
    assert nodes.REPOSITORY.samefile(os.curdir)
    with nodes.Cluster(tmp_path, count=1) as cluster:
        cluster.start()
        assert cluster.nodes[0].status()["version"] == version
    for _ in ("new interpreter", "fork"):
        assert version in fork_server.FORK_SERVERS.run("--version", variables=os.environ).stdout
"""


class Suite(NamedTuple):
    tree: Path
    black_box_files: list[Path]

    def files_in(self, folder):
        return [path for path in self.black_box_files if path.parent == self.tree / folder]

    def run(self, files, scratch, **variables):
        """Return how many cases passed. None may fail."""
        assert files
        report = scratch / "report.xml"
        options = ["-q", "--tb=short", "-m", "not long", f"--junitxml={report}"]
        options += [f"--deselect=tests/{name}" for name in EXCEPTIONS]
        done = subprocess.run(
            [sys.executable, "-m", "pytest", *options, *files],
            cwd=self.tree,
            env=os.environ | variables | {"PYTHONPATH": str(self.tree)},
        )
        cases = list(ElementTree.parse(report).iter("testcase"))
        failed = [
            case.get("name") for case in cases if case.findall("failure") or case.findall("error")
        ]
        assert done.returncode == 0, f"tests of the previous release failed: {failed}"
        passed = sum(case.find("skipped") is None for case in cases)
        assert passed > len(cases) / 2, "most cases were skipped"
        return passed


@pytest.fixture(scope="module")
def suite(tmp_path_factory):
    tree = tmp_path_factory.mktemp("previous")
    build_tree(tree)
    files = set(filter(is_black_box, tree.glob("tests/**/test_*.py")))
    for name in EXCEPTIONS:
        file, _, case = name.partition("::")
        path = tree / "tests" / file
        assert path in files, f"outdated exception: {name}"
        assert case.partition("[")[0] in path.read_text(), f"outdated exception: {name}"
        if not case:
            files.remove(path)
    adapt_imports(tree)
    return Suite(tree, sorted(files))


def test_nodes_and_commands_are_the_current_build(suite, tmp_path):
    planted = suite.tree / "tests/test_build.py"
    planted.write_text(WHICH_BUILD)

    assert suite.run([planted], tmp_path) == 1


@pytest.mark.long
def test_client_tests_pass(suite, tmp_path, record_property):
    with Cluster(tmp_path, count=1) as cluster:
        cluster.start()
        passed = suite.run(
            suite.files_in("tests/compat"),
            tmp_path,
            SOS_COMPAT_ENDPOINTS=cluster.nodes[0].endpoint,
            SOS_COMPAT_ACCESS_KEY=ROOT_ACCESS_KEY,
            SOS_COMPAT_SECRET_KEY=ROOT_SECRET_KEY,
        )
    record_property("tests of the previous release", passed)


@pytest.mark.long
@pytest.mark.parametrize("folder", FOLDERS)
def test_integration_tests_pass(suite, folder, tmp_path, record_property):
    passed = suite.run(suite.files_in(f"tests/integration/{folder}"), tmp_path)
    record_property("tests of the previous release", passed)
