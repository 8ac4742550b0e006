"""The in-memory transaction of `sos verify` behaves like a write transaction of LMDB."""

import random

import lmdb

from sos.tools.checkers.verify.overlay import Overlay


def _read_around(transaction, key):
    cursor = transaction.cursor()
    after = list(cursor.iternext()) if cursor.set_range(key) else []
    has_before = cursor.prev() if cursor.set_range(key) else cursor.last()
    return transaction.get(key), after, has_before and (cursor.key(), cursor.value())


def test_overlay_matches_lmdb(tmp_path):
    rng = random.Random(1)
    keys = [bytes([first]) + bytes(zeros) for first in range(5) for zeros in range(3)]
    with lmdb.open(str(tmp_path), sync=False) as environment:
        for _ in range(50):
            with environment.begin() as base, environment.begin(write=True) as real:
                overlay = Overlay(base)
                for key in rng.choices(keys, k=20):
                    if rng.random() < 0.5:
                        assert overlay.pop(key) == real.pop(key)
                    else:
                        row = {"value": rng.randbytes(2), "overwrite": rng.random() < 0.5}
                        assert overlay.put(key, **row) == real.put(key, **row)
                    sought = rng.choice(keys)
                    assert _read_around(overlay, sought) == _read_around(real, sought)
