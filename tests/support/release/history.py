"""Stores a bucket's past with the features of 0.6.0, and reads it through any node."""

import math
import time

from tests.support.cluster.objects import MIB, content, until
from tests.support.cluster.operator import s3_client
from tests.support.cluster.past_states import (
    call,
    run_task,
    state_of,
    take_snapshot,
    write_generation,
)


def write_state(s3, bucket, seed, **extra):
    """Write every kind of object, and one that is large enough to encode. Return the state."""
    bodies = write_generation(s3, bucket, seed, **extra)
    bodies["encoded"] = content(f"{bucket} {seed}", MIB + 1)
    s3.put_object(Bucket=bucket, Key="encoded", Body=bodies["encoded"], **extra)
    state = state_of(s3, bucket)
    assert {key: state[key][0] for key in bodies} == bodies
    return state


class History:
    """A bucket with a schedule and three states.

    A snapshot and a fork hold the first state. Only the history window holds the second.
    ``extra`` has further arguments for each write.
    """

    def __init__(self, bucket, node, **extra):
        self.bucket, s3 = bucket, s3_client(node)
        s3.create_bucket(Bucket=bucket)
        call(node, "PUT", bucket, "keep-s=3600&sos-history=")
        call(node, "PUT", bucket, "every-s=86400&keep=2&sos-schedule=")
        self.first = write_state(s3, bucket, "first", **extra)
        alias = take_snapshot(node, bucket, "first")
        run_task(node, bucket, f"sos-fork=&target={bucket}-fork")
        s3.delete_object(Bucket=bucket, Key="first")
        self._second = write_state(s3, bucket, "second", **extra)
        self._second_s = math.floor(time.time()) + 1  # The window has one state per second.
        until(lambda: time.time() > self._second_s, "the next second begins", 5)
        third = write_state(s3, bucket, "third", **extra)
        self._states = {alias: self.first, f"{bucket}-fork": self.first, bucket: third}
        self._description = self._describe(node)

    def _describe(self, node):
        listed = call(node, "GET", self.bucket, "sos-snapshots=")
        (first,) = (one for one in listed["snapshots"] if one["name"] == "first")
        changes = call(node, "GET", self.bucket, "from=first&sos-diff=")["changes"]
        return (
            [first[field] for field in ("alias", "time_ms", "created_ms", "creator")],
            [listed["schedule"][field] for field in ("every_s", "keep")],
            listed["history"]["keep_s"],
            {one["key"]: one["change"] for one in changes},
        )

    def check(self, node):
        _check_states(node, self._states)
        assert self._describe(node) == self._description

    def change(self, node):
        """Roll back to the state in the window, and delete the snapshot that the fork shares."""
        bucket = self.bucket
        call(node, "PUT", bucket, f"at-ms={self._second_s * 1000}&name=second&sos-snapshots=")
        undo = run_task(node, bucket, "snapshot=second&sos-rollback=")["undo_snapshot"]
        call(node, "DELETE", bucket, "name=first&sos-snapshots=")
        snapshots = call(node, "GET", bucket, "sos-snapshots=")["snapshots"]
        (alias,) = (one["alias"] for one in snapshots if one["name"] == undo)
        _check_states(
            node, {bucket: self._second, alias: self._states[bucket], f"{bucket}-fork": self.first}
        )


def _check_states(node, states):
    s3 = s3_client(node)
    for bucket, state in states.items():
        assert state_of(s3, bucket) == state, (node.name, bucket)
