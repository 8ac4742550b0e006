"""The cache of decoded payloads."""

import tracemalloc

from sos.base.limits import KIB, MIB
from sos.raft.decoded import DecodedPayloads
from sos.raft.engine import COMMAND


def entry(index, term=1, payload=b"first"):
    return COMMAND + payload, index, term


def test_entry_of_another_term_is_not_taken_for_the_one_that_it_replaced():
    payloads = DecodedPayloads(bytes.upper)
    for index in (2, 3):
        assert payloads.peek(entry(index)) == b"FIRST"

    assert payloads.peek(entry(3, 2, b"second")) == b"SECOND"
    assert payloads.take(entry(2, 2, b"second")) == b"SECOND"


def test_backlog_takes_bounded_memory_which_apply_frees_for_later_entries():
    payloads = DecodedPayloads(bytearray)
    body = bytes(64 * KIB)
    backlog = range(2, 1000)
    tracemalloc.start()
    try:
        for index in backlog:
            payloads.peek(entry(index, payload=body))
        assert tracemalloc.get_traced_memory()[0] < 5 * MIB
        for index in backlog:
            payloads.take(entry(index, payload=body))
            payloads.peek(entry(index, payload=body))  # It is applied, but not yet visible.
        assert tracemalloc.get_traced_memory()[0] < MIB
    finally:
        tracemalloc.stop()

    later = entry(backlog.stop, payload=body)
    assert payloads.peek(later) is payloads.take(later)
