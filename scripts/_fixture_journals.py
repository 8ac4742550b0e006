"""Has a release apply logs, and records its digests after each entry."""

import json
import random
from copy import replace
from itertools import zip_longest
from pathlib import Path

import dump_log
from _fixture_workshop import Workshop

from sos.catalog.schema.codec import command_level, decode_command, encode_entry, encode_formation
from sos.catalog.schema.commands import RotateRootKey
from sos.raft.apply import decode_entry
from sos.raft.log.load import NO_INDEX
from tests.support.catalog.full_bucket import FullBucket
from tests.support.catalog.master_keys import NEW, OLD
from tests.support.cluster.nodes import TestNode
from tests.support.cluster.objects import catalog_view
from tests.support.samples.catalog import create_bucket, formation
from tests.support.samples.codec_cases import ALL_COMMANDS
from tests.support.samples.uploads import open_catalog

_GOLDEN = Path(__file__).parents[1] / "tests/unit/golden/catalog.json"
_IMPORTS = """
import sys
from pathlib import Path
from types import SimpleNamespace
import sos
assert Path(sos.__file__).parent.samefile("sos")
if Path("sos/catalog/schema").exists():
    from sos.catalog.schema.codec import decode_command, decode_formation, encode_command
    from sos.catalog.store.catalog_store import CatalogStore
else:  # Before 0.3.0.
    from sos.catalog.codec import decode_command, decode_formation, encode_command
    from sos.catalog.store import CatalogStore
"""
_REPLAY = """
store = CatalogStore.create(Path(sys.argv[1]), decode_formation(bytes.fromhex(input())))
for index, line in enumerate(sys.stdin, 2):
    term, _, payload = line.partition(" ")
    data = bytes.fromhex(payload)
    store.apply([SimpleNamespace(index=index, term=int(term), payload=data, decoded=None)])
    with store.view() as view:
        print(view.state().chain.hex(), view.state().record_sum)
"""
_ENCODE = """
for data in map(bytes.fromhex, sys.stdin):
    print(encode_command(decode_command(data)).hex())
"""


def read_journal(node: TestNode) -> dict[int, tuple[int, bytes]]:
    """Return the term and payload of each entry after the first, by index."""
    found = {}
    segments = dump_log.segments(node.data / "journal")
    for segment, following in zip_longest(segments, segments[1:]):
        stop = following.header.first_index if following else NO_INDEX
        for index, term, data in dump_log.entries(segment, stop):
            if index > 1:
                found[index] = term, decode_entry((data, index, term)).payload
    return found


def record_journals(workshop: Workshop, node: TestNode, formed: bytes) -> None:
    """Record the journal of the stopped ``node``, and a log with every command of the release."""
    with catalog_view(node) as view:
        state = view.state()
    journal = read_journal(node)
    entries = [journal[index] for index in range(2, state.index + 1)]
    served = _replay(workshop, "served", formed, entries)
    assert served["entries"][-1][2] == state.chain.hex()[:8], "the replay must match the node"

    pinned = json.loads(_GOLDEN.read_text())["commands"]
    samples = [bytes.fromhex(pinned[name]) for name in ALL_COMMANDS]
    samples = [sample for sample in samples if command_level(sample) <= workshop.level]
    commands = [sample.hex() for sample in samples]
    assert workshop.python(_IMPORTS + _ENCODE, commands) == commands, "the bytes must be released"
    with open_catalog(workshop.scratch) as catalog:
        if workshop.since("0.6.0"):
            full = FullBucket(catalog, workshop.level)
            full.rotate(OLD, NEW)
            full.empty()
            full.delete()
    # The root key must stay valid, or every later command would be rejected.
    samples = [sample for sample in samples if type(decode_command(sample)) is not RotateRootKey]
    for seed in range(3):
        for command in random.Random(seed).sample(samples, len(samples)):
            creation, template = (catalog.log.operation(create_bucket()) for _ in range(2))
            catalog.log.payload(encode_entry([creation, replace(template, command=command)]))
    entries = [(1, entry.payload) for entry in catalog.log.entries]
    sampled = _replay(workshop, "samples", encode_formation(formation()), entries)
    document = {"commands": commands, "journals": {"served": served, "samples": sampled}}
    (workshop.directory / "journals.json").write_text(json.dumps(document))


def _replay(workshop: Workshop, name: str, formed: bytes, entries: list[tuple[int, bytes]]) -> dict:
    """Each row has the term, the payload, and 32 bits of each of the two digests."""
    lines = [formed.hex(), *(f"{term} {payload.hex()}" for term, payload in entries)]
    digests = map(str.split, workshop.python(_IMPORTS + _REPLAY, lines, workshop.scratch / name))
    rows = [
        [term, payload.hex(), chain[:8], int(record_sum) % 2**32]
        for (term, payload), (chain, record_sum) in zip(entries, digests, strict=True)
    ]
    return {"formation": formed.hex(), "entries": rows}
