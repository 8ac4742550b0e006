"""A build whose rollbacks and forks of the bucket ``stalled`` stop after two keys."""

import shutil

from sos.client import Client, Put
from tests.support.cluster import operator
from tests.support.cluster.nodes import REPOSITORY

OLD = dict.fromkeys("abcde", b"old")
NEW = dict.fromkeys("abcde", b"new")
_PATCHES = {
    "catalog/rules/history/task_steps.py": "STEP_ROWS_MAX = 1",
    "catalog/rules/history/tasks.py": """
def _write_step(view, task, target, position, original=_write_step):
    if task.bucket == "stalled" and task.restored > 1 and not task.cancelled_at:
        return task, target, []
    return original(view, task, target, position)
""",
}


def stalling_program(directory, tree=REPOSITORY):
    shutil.copytree(tree / "sos", directory / "sos")
    for module, text in _PATCHES.items():
        path = directory / "sos" / module
        path.write_text(f"{path.read_text()}{text}\n")
    return directory


def spoil(node, bucket):
    s3 = operator.s3_client(node)
    s3.create_bucket(Bucket=bucket)
    Client(s3).transaction(bucket, [Put(*pair) for pair in OLD.items()])
    Client(s3).snapshots(bucket).create("old")
    Client(s3).transaction(bucket, [Put(*pair) for pair in NEW.items()])
    return s3
