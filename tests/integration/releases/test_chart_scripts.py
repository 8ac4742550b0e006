"""The chart's jobs run in the image of `image.tag`, whose release may differ from the chart's."""

import subprocess
import sys

import pytest

from tests.support.cluster.nodes import REPOSITORY
from tests.support.cluster.releases import RELEASE_0_6_0, RELEASE_0_7_0, checkout


@pytest.mark.parametrize("name", ["provision.py", "rollout.py"])
@pytest.mark.parametrize("release", [RELEASE_0_6_0, RELEASE_0_7_0], ids=["0.6.0", "0.7.0"])
def test_scripts_of_each_chart_start_in_the_image_of_the_other(name, release, tmp_path):
    path = f"deploy/helm/sos/files/{name}"
    old_tree = checkout(release, tmp_path)
    old_script = subprocess.check_output(["git", "show", f"{release}:{path}"], cwd=REPOSITORY)
    for script, tree in (old_script, REPOSITORY), ((REPOSITORY / path).read_bytes(), old_tree):
        shown = subprocess.check_output([sys.executable, "-", "--help"], input=script, cwd=tree)
        assert b"--admin" in shown
