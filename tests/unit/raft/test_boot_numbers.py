"""The stored boot numbers of peers."""

import json

import pytest

from sos.base.errors import EXIT_DISK, FatalStop
from sos.raft.transport.boot_numbers import (
    BOOTS_NAME,
    PeerBoots,
    decode_boots,
    encode_boots,
)
from tests.support.faults.simdisk import SimDisk

PEER, OTHER = "n2@0000000000000002", "n3@0000000000000003"
PATH = f"/{BOOTS_NAME}"


def test_the_highest_number_survives_every_power_cut() -> None:
    """The number is durable when ``saw`` returns, and a lower number changes nothing."""
    disk = SimDisk()
    boots = PeerBoots.load(disk, "/")
    boots.saw(PEER, 3)
    boots.saw(PEER, 7)
    boots.saw(OTHER, 1)
    writes = disk.calls["pwrite"]

    boots.saw(PEER, 6)
    boots.saw(PEER, 7)

    assert disk.calls["pwrite"] == writes
    for state in disk.power_loss_states():
        assert PeerBoots.load(state, "/").highest == {PEER: 7, OTHER: 1}


def test_a_power_cut_keeps_the_old_or_the_new_boot_numbers() -> None:
    """A torn file would lose the numbers of all peers."""
    disk = SimDisk()
    boots = PeerBoots.load(disk, "/")
    boots.saw(PEER, 3)
    found: list[dict[str, int]] = []

    def look() -> None:
        found.extend(dict(PeerBoots.load(s, "/").highest) for s in disk.power_loss_states())

    disk.on_change = look
    boots.saw(PEER, 4)

    assert {json.dumps(state) for state in found} == {json.dumps({PEER: n}) for n in (3, 4)}


def test_a_corrupt_boot_number_file_is_ignored() -> None:
    """The file only helps to detect faults of other nodes, so its loss must not stop this one."""
    disk = SimDisk()
    PeerBoots.load(disk, "/").saw(PEER, 3)
    disk.open(PATH, writable=True).pwrite(b"?", 5)

    boots = PeerBoots.load(disk, "/")

    assert boots.highest == {}
    boots.saw(PEER, 2)
    assert PeerBoots.load(disk, "/").highest == {PEER: 2}


def test_without_space_the_number_is_known_while_the_process_lives() -> None:
    """A full disk must not block peers. The next increase writes all of the numbers."""
    disk = SimDisk()
    boots = PeerBoots.load(disk, "/")
    disk.fail("pwrite", 1, "enospc")

    boots.saw(PEER, 3)

    assert boots.highest == {PEER: 3}
    boots.saw(OTHER, 1)
    assert PeerBoots.load(disk, "/").highest == {PEER: 3, OTHER: 1}


@pytest.mark.parametrize("operation", ["create", "pwrite", "fsync", "rename", "fsync_directory"])
def test_an_io_error_stops(operation: str) -> None:
    """P19: the process stops, and the number is not recorded."""
    disk = SimDisk()
    boots = PeerBoots.load(disk, "/")
    disk.fail(operation, 1, "eio")

    with pytest.raises(FatalStop) as stop:
        boots.saw(PEER, 3)

    assert stop.value.exit_code == EXIT_DISK
    assert boots.highest == {}


def test_golden_bytes() -> None:
    """On-disk format 1 never changes."""
    data = b'{"boots":{"n2@0000000000000002":7},"version":1}\n' + b"5fc7a844\n"

    assert encode_boots({PEER: 7}) == data
    assert decode_boots(data) == {PEER: 7}
    assert decode_boots(data.replace(b"7", b"8")) is None
    assert decode_boots(b"") is None
