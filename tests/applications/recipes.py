"""The recipes of the manual, and the programs that they configure."""

import os
import shutil
import sys
from pathlib import Path

import pytest

from tests.support.cluster.operator import run_json
from tests.support.manual import ROOT, read_blocks

with pytest.MonkeyPatch.context() as patch:
    patch.syspath_prepend(ROOT / "scripts")
    import clients

HOST = "s3.example.com"
BUCKET = "app"
_CREATE_KEY, *_BLOCKS = read_blocks("docs/guides/applications.md")
FILES = {block.note.removeprefix("file: "): block.code for block in _BLOCKS}
PATH = os.pathsep.join(
    [
        *(str(clients.HOME / group / "bin") for group in clients.APPLICATION_GROUPS),
        str(Path(sys.executable).parent),  # `check.py` unpacks Debian's programs there.
        os.defpath,
    ]
)


def require(*programs):
    for program in programs:
        if not shutil.which(program, path=PATH):
            pytest.skip(f"needs {program}: run python3 scripts/check.py --all applications")


def create_bucket_and_key(node):
    """Run the page's first commands, and return the access key and the secret key."""
    _, user = (run_json(node, *line.split()[1:]) for line in _CREATE_KEY.code.splitlines())
    return user["access_key"], user["secret_key"]


def save_recipes(directory, access_key, secret_key):
    for name, text in FILES.items():
        filled = text.replace("YOUR_KEY", access_key).replace("YOUR_SECRET", secret_key)
        (directory / name).write_text(filled)
