"""The exit code of the benchmark script says whether it measured what was asked for."""

import os
import subprocess
import sys

from tests.support.cluster.nodes import REPOSITORY

WITHOUT_MINIO = """
import pathlib, runpy
from tests.support.s3 import minio
minio.PROGRAM = pathlib.Path("missing")
runpy.run_module("benchmarks", run_name="__main__")
"""


def test_a_scenario_whose_program_is_missing_fails_the_run(tmp_path):
    paths = os.pathsep.join(map(str, (REPOSITORY, REPOSITORY / "scripts")))

    done = subprocess.run(
        [sys.executable, "-c", WITHOUT_MINIO, "--only", "backup"],
        cwd=tmp_path,
        env=os.environ | {"PYTHONPATH": paths},
        capture_output=True,
        text=True,
        check=False,
    )

    assert "scripts/clients.py --install" in done.stdout, done.stderr
    assert done.returncode == 1
