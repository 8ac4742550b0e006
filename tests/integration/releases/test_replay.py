"""This build applies a log of a release with the same digest as that release, after every entry."""

import random
import subprocess
import sys

import pytest

from sos.base.features import LEVEL_MIRRORS
from sos.base.reporting.level_notice import RELEASE_LEVELS
from sos.catalog.schema.codec import command_level, encode_command, encode_formation
from sos.catalog.schema.commands import RotateRootKey
from tests.support.catalog.full_bucket import FullBucket
from tests.support.catalog.master_keys import NEW, OLD
from tests.support.cluster.nodes import REPOSITORY
from tests.support.cluster.releases import (
    RELEASE_0_1_0,
    RELEASE_0_2_0,
    RELEASE_0_3_0,
    RELEASE_0_4_0,
    RELEASE_0_5_0,
    RELEASE_0_6_0,
    RELEASE_0_7_0,
    RELEASE_0_8_0,
    RELEASE_0_9_0,
    checkout,
)
from tests.support.samples.catalog import create_bucket, formation
from tests.support.samples.codec_cases import ALL_COMMANDS
from tests.support.samples.uploads import open_catalog

REPLAY = """
import sys
from pathlib import Path
from types import SimpleNamespace
import sos
if Path("sos/catalog/schema").exists():
    from sos.catalog.schema.codec import decode_formation
    from sos.catalog.store.catalog_store import CatalogStore
else:  # Before 0.3.0.
    from sos.catalog.codec import decode_formation
    from sos.catalog.store import CatalogStore

assert Path(sos.__file__).parent.samefile("sos")
formation, *payloads = map(bytes.fromhex, sys.stdin)
store = CatalogStore.create(Path(sys.argv[1]), decode_formation(formation))
for index, payload in enumerate(payloads, 2):
    store.apply([SimpleNamespace(index=index, term=1, payload=payload)])
    with store.view() as view:
        print(index, view.state().chain.hex(), view.state().record_sum)
"""

# Prints each command of its input as the release itself writes it.
ENCODE = """
import sys
from pathlib import Path
if Path("sos/catalog/schema").exists():
    from sos.catalog.schema.codec import decode_command, encode_command
else:
    from sos.catalog.codec import decode_command, encode_command
for data in map(bytes.fromhex, sys.stdin):
    print(encode_command(decode_command(data)).hex())
"""
RELEASES = {
    "0.1.0": (RELEASE_0_1_0, 1),
    "0.2.0": (RELEASE_0_2_0, 6),
    "0.3.0": (RELEASE_0_3_0, 7),
    "0.4.0": (RELEASE_0_4_0, 8),
    "0.5.0": (RELEASE_0_5_0, 9),
    "0.6.0": (RELEASE_0_6_0, 14),
    "0.7.0": (RELEASE_0_7_0, 16),
    "0.8.0": (RELEASE_0_8_0, 20),
    "0.9.0": (RELEASE_0_9_0, 21),
}


def samples_up_to(level):
    return [
        sample for sample in ALL_COMMANDS.values() if command_level(encode_command(sample)) <= level
    ]


def replay(program, directory, entries):
    lines = [encode_formation(formation()), *(entry.payload for entry in entries)]
    words, text = [sys.executable, "-c", REPLAY, directory], "\n".join(map(bytes.hex, lines))
    return subprocess.check_output(words, input=text, cwd=program, text=True).splitlines()


def test_every_release_is_replayed():
    assert RELEASE_LEVELS.items() <= {name: level for name, (_, level) in RELEASES.items()}.items()


@pytest.mark.parametrize(("release", "level"), RELEASES.values(), ids=RELEASES)
def test_release_writes_the_same_commands(tmp_path, release, level):
    """The log that the next test replays therefore has the bytes of that release."""
    commands = [encode_command(sample).hex() for sample in samples_up_to(level)]

    released = subprocess.check_output(
        [sys.executable, "-c", ENCODE],
        input="\n".join(commands),
        cwd=checkout(release, tmp_path),
        text=True,
    )

    assert released.splitlines() == commands


@pytest.mark.parametrize(("release", "level"), RELEASES.values(), ids=RELEASES)
def test_released_log_gives_the_released_digests(tmp_path, release, level):
    old = checkout(release, tmp_path)
    with open_catalog(tmp_path) as catalog:
        if level >= LEVEL_MIRRORS:
            full = FullBucket(catalog, level)
            full.rotate(OLD, NEW)
            full.empty()
            full.delete()
    # The root key must stay valid, or every later command would be rejected.
    samples = [sample for sample in samples_up_to(level) if not isinstance(sample, RotateRootKey)]
    for seed in range(3):
        for command in random.Random(seed).sample(samples, len(samples)):
            catalog.log.entry(create_bucket(), command)
    entries = catalog.log.entries

    released = replay(old, tmp_path / "released", entries)

    assert len(released) == len(entries)
    assert replay(REPOSITORY, tmp_path / "current", entries) == released
