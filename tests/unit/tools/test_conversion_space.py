"""The space that a conversion asks for, on simulated drives."""

from pathlib import Path
from types import SimpleNamespace

import pytest

from sos.base.limits import GIB, KIB, MIB
from sos.config.loader import load
from sos.host.storage.volumes import Volume
from sos.tools.movers.conversion import space


@pytest.fixture
def needed(tmp_path, monkeypatch):
    """Return what each drive needs, given their sizes and those of the objects."""

    def estimate(capacities, sizes):
        def usage(path):
            return SimpleNamespace(total=capacities[int(Path(path).name)], free=0)

        stores = [str(tmp_path / f"{drive}/.sos") for drive in range(len(capacities))]
        for store in stores:
            Path(store).parent.mkdir(exist_ok=True)
        monkeypatch.setattr(space.shutil, "disk_usage", usage)
        monkeypatch.setattr(space, "volume_of", lambda path: Volume(pool=stores.index(path)))
        copy = space.SpaceEstimate(load({}, environment={"SOS_DATA": stores[0]}), len(stores))
        for size in sizes:
            copy.add(size, ())
        return [need.needed_bytes for need in copy.disk_needs(stores)]

    return estimate


@pytest.mark.parametrize(("fill", "fits"), [(0.55, True), (0.58, False)])
def test_four_drives_of_minio_convert_when_55_percent_full(needed, fill, fits):
    capacity = 200 * GIB
    mix = [2 * KIB, 100 * KIB, 3 * MIB, 5 * MIB, 20 * MIB]
    sizes = mix * int(2 * fill * capacity / sum(mix))  # At 2+2, a drive holds half of the data.

    assert (max(needed([capacity] * 4, sizes)) <= (1 - fill) * capacity) == fits


@pytest.mark.parametrize(
    ("count", "size", "factor"), [(1, MIB, 1), (2, MIB, 2), (4, MIB - 1, 3), (6, MIB, 1.5)]
)
def test_need_follows_the_replicas_or_the_scheme(needed, count, size, factor):
    drives = [100 * GIB] * count
    added_bytes = sum(needed(drives, [size] * 1000)) - sum(needed(drives, []))

    assert factor < added_bytes / (1000 * size) < factor * 1.05


def test_larger_drive_needs_more_but_only_one_fragment_of_each_object(needed):
    *small, large = needed([500 * GIB] * 3 + [4000 * GIB], [GIB] * 400)

    assert max(small) < 150 * GIB < 195 * GIB < large < 202 * GIB


def test_unfinished_copy_counts_as_done_and_nothing_is_written(tmp_path):
    stores = [str(tmp_path / f"{drive}/.sos") for drive in range(4)]
    copy = space.SpaceEstimate(load({}, environment={"SOS_DATA": stores[0]}), 4)
    copy.add(GIB, ())
    (before,) = copy.disk_needs(stores)
    assert not list(tmp_path.iterdir())

    Path(stores[2]).mkdir(parents=True)
    (blob := Path(stores[2], "blob")).write_bytes(b"x" * MIB)
    (after,) = copy.disk_needs(stores)

    assert before.needed_bytes - after.needed_bytes == space.allocated_bytes(blob.stat())
