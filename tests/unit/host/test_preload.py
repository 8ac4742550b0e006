"""Preloading frees the annotations of SOS's functions, and keeps those that decoders need."""

import subprocess
import sys

from tests.support.cluster.nodes import REPOSITORY

CHECKS = """
import inspect, sys
from sos.host.imports import preload
finders = sys.meta_path.copy()
preload(["sos.catalog.store.catalog_store"])
assert sys.meta_path == finders

from sos.catalog.schema.model import Member
from sos.catalog.store.catalog_store import CatalogStore, check_snapshot
for function in (check_snapshot, CatalogStore.apply, CatalogStore.file.fget):
    assert function.__annotate__ is None, function
assert "address" in inspect.get_annotations(Member)
assert "def check_snapshot" in inspect.getsource(check_snapshot)  # Tracebacks show their lines.
"""


def test_functions_lose_their_annotations_and_records_keep_theirs():
    subprocess.run([sys.executable, "-c", CHECKS], cwd=REPOSITORY, check=True, timeout=60)


def test_modules_load_through_a_finder_that_replaces_the_standard_one():
    script = """
import sys
from importlib.machinery import PathFinder
from sos.host.imports import preload
sys.meta_path[sys.meta_path.index(PathFinder)] = type("Finder", (PathFinder,), {})
preload(["sos.base.packing"])
assert "sos.base.packing" in sys.modules
"""
    subprocess.run([sys.executable, "-c", script], cwd=REPOSITORY, check=True, timeout=60)
