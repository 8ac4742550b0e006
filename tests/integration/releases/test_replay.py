"""This build applies a log of a release with the same digest as that release, after every entry."""

import random
import subprocess
import sys

import pytest

from sos.catalog.schema.codec import command_level, encode_command, encode_formation
from sos.catalog.schema.commands import RotateRootKey
from tests.support.catalog.full_bucket import FullBucket
from tests.support.catalog.master_keys import NEW, OLD
from tests.support.cluster.nodes import REPOSITORY
from tests.support.cluster.releases import RELEASE_0_6_0, RELEASE_0_7_0, RELEASE_0_8_0, checkout
from tests.support.samples.catalog import create_bucket, formation
from tests.support.samples.codec_cases import ALL_COMMANDS
from tests.support.samples.uploads import open_catalog

REPLAY = """
import sys
from pathlib import Path
from types import SimpleNamespace
import sos
from sos.catalog.schema.codec import decode_formation
from sos.catalog.store.catalog_store import CatalogStore

assert Path(sos.__file__).parent.samefile("sos")
formation, *payloads = map(bytes.fromhex, sys.stdin)
store = CatalogStore.create(Path(sys.argv[1]), decode_formation(formation))
for index, payload in enumerate(payloads, 2):
    store.apply([SimpleNamespace(index=index, term=1, payload=payload)])
    with store.view() as view:
        print(index, view.state().chain.hex(), view.state().record_sum)
"""


def replay(program, directory, entries):
    lines = [encode_formation(formation()), *(entry.payload for entry in entries)]
    words, text = [sys.executable, "-c", REPLAY, directory], "\n".join(map(bytes.hex, lines))
    return subprocess.check_output(words, input=text, cwd=program, text=True).splitlines()


@pytest.mark.parametrize(
    ("release", "level"),
    [(RELEASE_0_6_0, 14), (RELEASE_0_7_0, 16), (RELEASE_0_8_0, 20)],
    ids=["0.6.0", "0.7.0", "0.8.0"],
)
def test_released_log_gives_the_released_digests(tmp_path, release, level):
    old = checkout(release, tmp_path)
    with open_catalog(tmp_path) as catalog:
        full = FullBucket(catalog, level)
        full.rotate(OLD, NEW)
        full.empty()
        full.delete()
    samples = [one for one in ALL_COMMANDS.values() if command_level(encode_command(one)) <= level]
    # The root key must stay valid, or every later command would be rejected.
    samples = [one for one in samples if not isinstance(one, RotateRootKey)]
    for seed in range(3):
        for command in random.Random(seed).sample(samples, len(samples)):
            catalog.log.entry(create_bucket(), command)
    entries = catalog.log.entries

    released = replay(old, tmp_path / "released", entries)

    assert len(released) == len(entries)
    assert replay(REPOSITORY, tmp_path / "current", entries) == released
