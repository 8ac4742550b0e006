"""The environment that the scripts create for themselves."""

import os
import shutil
import subprocess
import sys

from tests.support.cluster.nodes import REPOSITORY


def test_demo_leaves_the_installation_of_the_readme_alone(tmp_path):
    shutil.copytree(REPOSITORY / "scripts", tmp_path / "scripts")
    for name in ("pyproject.toml", "requirements.lock", "requirements-dev.lock"):
        shutil.copy(REPOSITORY / name, tmp_path)
    installed = tmp_path / ".venv" / "bin" / "sos"
    installed.parent.mkdir(parents=True)
    installed.write_text("installed by the user")

    # Without an index, the script stops just after it has created its environment.
    demo = subprocess.run(
        [sys.executable, tmp_path / "scripts" / "demo.py"],
        env={**os.environ, "PIP_NO_INDEX": "1"},
        capture_output=True,
        text=True,
    )

    assert "pip install failed" in demo.stderr
    assert installed.read_text() == "installed by the user"
