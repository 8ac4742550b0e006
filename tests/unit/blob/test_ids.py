"""Generation of blob ids."""

import random
from collections import Counter
from copy import copy

from sos.blob.ids import BlobIds
from sos.blob.store.layout import FAN_OUT, blob_directory
from sos.catalog.schema.keys import first_index_of


class _Drawn(random.Random):
    def random_bytes(self, count: int) -> bytes:
        return self.randbytes(count)


class _Highest:
    def random_bytes(self, count: int) -> bytes:
        return b"\xff" * count


def test_no_id_is_made_twice_at_one_index() -> None:
    """P1: ids are unique across gateways, and each carries the index that the sweep needs."""
    gateways = [BlobIds(_Drawn(seed)) for seed in range(100)]

    made = [
        new(7) for ids in gateways for new in (ids.of_file, ids.of_inline_body) for _ in range(300)
    ]

    assert len(set(made)) == len(made)
    assert {(len(blob), first_index_of(blob)) for blob in made} == {(16, 7)}


def test_process_restored_from_a_vm_snapshot_makes_new_ids() -> None:
    """P1: otherwise a restored VM's next upload would overwrite a later blob on every member."""
    ids = BlobIds(_Drawn(1))
    ids.of_file(7)
    put_back = copy(ids)  # The kernel's randomness is not restored.

    assert ids.of_file(7) != put_back.of_file(7)


def test_counter_wraps_around_within_a_run() -> None:
    ids = BlobIds(_Highest())

    made = {ids.of_file(7) for _ in range(128)}

    assert [(len(blob), first_index_of(blob)) for blob in made] == [(16, 7)] * 128


def test_ids_spread_evenly_over_directories() -> None:
    ids, total = BlobIds(_Drawn(1)), 200_000

    files = Counter(blob_directory("", ids.of_file(index)) for index in range(total))

    assert max(files.values()) < 4 * total / len(FAN_OUT)


def test_inline_bodies_do_not_split_a_run() -> None:
    ids, directories = BlobIds(_Drawn(1)), set()

    for index in range(32):
        directories.add(blob_directory("", ids.of_file(index)))
        for _ in range(100):
            ids.of_inline_body(index)

    assert len(directories) == 1
