"""The chart's jobs run in the image of `image.tag`, whose release may differ from the chart's."""

import ast
import subprocess
import sys
from importlib import import_module
from inspect import signature

import pytest

from tests.support.cluster.nodes import REPOSITORY
from tests.support.cluster.releases import (
    RELEASE_0_6_0,
    RELEASE_0_7_0,
    RELEASE_0_8_0,
    RELEASE_0_9_0,
    checkout,
)

RELEASES = {
    "0.6.0": RELEASE_0_6_0,
    "0.7.0": RELEASE_0_7_0,
    "0.8.0": RELEASE_0_8_0,
    "0.9.0": RELEASE_0_9_0,
}


@pytest.mark.parametrize("name", ["provision.py", "rollout.py"])
@pytest.mark.parametrize("release", RELEASES.values(), ids=RELEASES)
def test_scripts_of_each_chart_start_in_the_image_of_the_other(name, release, tmp_path):
    path = f"deploy/helm/sos/files/{name}"
    old_tree = checkout(release, tmp_path)
    old_script = subprocess.check_output(["git", "show", f"{release}:{path}"], cwd=REPOSITORY)
    for script, tree in (old_script, REPOSITORY), ((REPOSITORY / path).read_bytes(), old_tree):
        shown = subprocess.check_output([sys.executable, "-", "--help"], input=script, cwd=tree)
        assert b"--admin" in shown


@pytest.mark.parametrize("name", ["provision.py", "rollout.py"])
@pytest.mark.parametrize("release", RELEASES.values(), ids=RELEASES)
def test_names_that_a_released_chart_imports_accept_its_calls(name, release):
    command = ["git", "show", f"{release}:deploy/helm/sos/files/{name}"]
    nodes = list(ast.walk(ast.parse(subprocess.check_output(command, cwd=REPOSITORY))))
    imported = {
        alias.name: getattr(import_module(node.module), alias.name)
        for node in nodes
        if isinstance(node, ast.ImportFrom) and node.module.startswith("sos.")
        for alias in node.names
    }
    if "Client" in imported:
        iam = imported["Client"](None, data=None, account="root", as_json=False)
        imported |= {"iam.run": iam.run, "iam.run_all": iam.run_all, "iam.rows": iam.rows}
    del imported["SosError"]  # An exception has no signature.
    calls = [node for node in nodes if isinstance(node, ast.Call)]
    calls = [call for call in calls if ast.unparse(call.func) in imported]
    assert calls
    for call in calls:
        keywords = {keyword.arg: None for keyword in call.keywords if keyword.arg}
        signature(imported[ast.unparse(call.func)]).bind(*call.args, **keywords)
