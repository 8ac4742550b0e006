"""Gives nodes their master keys, and searches their files for secrets."""

import shlex

from sos.config.master_key import MasterKeys
from tests.support.cluster.nodes import MASTER_KEY

NEW_KEY = "cd" * 32
OLD_ID, NEW_ID = MasterKeys(f"{MASTER_KEY},{NEW_KEY}").key_ids()


def give_keys(node, *keys):
    path = node.data.with_name(f"{node.name}.key")
    path.with_suffix(".new").write_text("".join(f"{key}\n" for key in keys))
    path.with_suffix(".new").rename(path)
    node.flags = ["--master-key-file", str(path)] if keys else []


def keys_of(node):
    return (node.status() or {}).get("master_key") or {}


def files_with(node, secret):
    data = secret.encode() if isinstance(secret, str) else secret
    files = [path for path in (*node.data.rglob("*"), node.log_path) if path.is_file()]
    on_disk = [path for path in files if not path.is_symlink()]
    return [path.name for path in on_disk if data in path.read_bytes()]


class KeyProgram:
    """A script for --master-key-command that counts its runs."""

    def __init__(self, path, *keys):
        self.path = path
        self.command = shlex.quote(str(path))
        self._runs = path.with_suffix(".runs")
        self._runs.touch()
        self.prints(*keys)

    def prints(self, *keys):
        self.write(f"echo {' '.join(keys)}")

    def write(self, script):
        self.path.write_text(f"#!/bin/sh\necho >>{shlex.quote(str(self._runs))}\n{script}\n")
        self.path.chmod(0o700)

    def runs(self):
        return self._runs.stat().st_size
