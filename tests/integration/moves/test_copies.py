"""P45: a copy is never more open than its source, and an import or a restore keeps every lock."""

import sys

import pytest

from tests.support.copies.kinds import KINDS
from tests.support.copies.sources import Minio
from tests.support.copies.verdict import Cell
from tests.support.copies.world import world_of
from tests.support.s3.minio_volumes import NEWEST, program

pytestmark = pytest.mark.timeout(600)

# Neighbours with the same source share one world.
CASES = [
    pytest.param(kind.source, kind, id=kind.name)
    for kind in sorted(KINDS, key=lambda kind: kind.source is Minio)
]


@pytest.fixture(scope="module")
def world(request, tmp_path_factory):
    if request.param is Minio:
        program(NEWEST)  # Skips the test if MinIO is not installed.
    with world_of(request.param, tmp_path_factory.mktemp("copies")) as world:
        yield world


@pytest.mark.parametrize(("world", "kind"), CASES, indirect=["world"], scope="module")
def test_copy_refuses_what_its_source_refuses(world, kind):
    """P45, for each protection."""
    steps, sites = world.runs[kind.name]
    faults = []
    with sites:
        copy_of = next(steps)
        for name, bucket in world.buckets.items():
            if not bucket.protection.traits & kind.omits.keys():
                cell = Cell(kind, bucket, copy_of(name))
                faults += [f"{name}: {fault}" for fault in cell.faults]
                sys.stdout.write(f"{name}: {cell.outcome}\n")  # Shown after a failure.
    assert not faults, "\n".join([f"P45 is broken by {kind.name}", *faults])
