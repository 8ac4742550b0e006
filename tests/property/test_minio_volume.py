"""The volume reader sorts any tree, and rejects any bad metadata within bounded memory."""

import io
import json
import tempfile
import tracemalloc
from contextlib import contextmanager, suppress
from pathlib import Path

import msgpack
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from sos.base.limits import MIB
from sos.minio.volume.files import sorted_union
from sos.minio.volume.model import Fault, Unreadable
from sos.minio.volume.reader import Volume
from tests.support.fuzz.minio_metadata import read_file, read_journal, seal
from tests.support.fuzz.mutation import load

FILE, JOURNAL = load("minio_metadata")[0], load("minio_journal")[0]
RECORD = list(msgpack.Unpacker(io.BytesIO(JOURNAL)))[-1]
FIELDS = msgpack.unpackb(RECORD)["V2Obj"]
VALUES = st.recursive(
    st.none() | st.integers(-(2**63), 2**64 - 1) | st.integers(0, 5) | st.binary() | st.text(),
    lambda inner: (
        st.lists(inner)
        | st.dictionaries(st.sampled_from(["etag", "x-amz-tagging", "x-minio-internal-crc"]), inner)
    ),
    max_leaves=4,
)
KEYS = st.from_regex(r"[-aZé]{1,2}(/[-aZé]{1,2}){0,2}/?", fullmatch=True)


def journal_of(record):
    return b"".join(map(msgpack.packb, (3, 3, 1, b"", record)))


@contextmanager
def memory_below(limit_bytes):
    tracemalloc.start()
    try:
        yield
        assert tracemalloc.get_traced_memory()[1] < limit_bytes
    finally:
        tracemalloc.stop()


@contextmanager
def volume_of(files):
    with tempfile.TemporaryDirectory() as directory:
        drive = Path(directory)
        (drive / ".minio.sys").mkdir()
        layout = {"format": "xl-single", "xl": {"this": "a", "sets": [["a"]]}}
        (drive / ".minio.sys/format.json").write_text(json.dumps(layout))
        for key, data in files.items():
            folder = drive / "bucket" / (f"{key[:-1]}__XLDIR__" if key.endswith("/") else key)
            folder.mkdir(parents=True, exist_ok=True)
            (folder / "xl.meta").write_bytes(data)
        yield Volume([drive])


@settings(deadline=None, max_examples=50)
@given(st.sets(KEYS, max_size=12), st.text("-aZé/", max_size=2), st.text("-aZé/", max_size=4))
def test_walk_is_in_key_order(keys, prefix, after):
    with volume_of(dict.fromkeys(keys, FILE)) as volume:
        for start, last in (("", ""), (prefix, ""), ("", after), (prefix, after)):
            wanted = sorted(key for key in keys if key.startswith(start) and key > last)
            assert [one.key for (one,) in volume.walk("bucket", start, last)] == wanted


def test_sorting_a_large_folder_costs_little_more_than_its_names():
    count = 30_000
    listings = [(f"{n * 7919 % count:010}" for n in range(count)) for _ in range(2)]
    with memory_below(60 * count):
        for name, number in zip(sorted_union(listings), range(count), strict=True):
            assert int(name) == number


@settings(deadline=None)
@given(st.dictionaries(st.sampled_from(sorted(FIELDS)), VALUES, max_size=2))
def test_any_field_value_is_read_or_named(changes):
    record = msgpack.packb({"V2Obj": {**FIELDS, "EcM": 1, "EcIndex": 1, **changes}})
    file = seal(journal_of(record)) + b"\1" + msgpack.packb({"null": bytes(32) + b"text"})
    with volume_of({"key": file}) as volume, memory_below(12 * MIB), suppress(Unreadable):
        (version,) = volume.versions("bucket", "key")
        assert b"".join(volume.read(version)) == b"text"


@pytest.mark.parametrize("tag", [b"\xdd", b"\xdf", b"\xc6", b"\xdb"], ids=bytes.hex)
def test_announced_length_allocates_nothing(tag):
    huge = tag + b"\x01\xff\xff\xff"
    with memory_below(MIB):
        for at in range(len(RECORD)):
            with suppress(Fault):
                read_journal(journal_of(RECORD[:at] + huge + RECORD[at:]))
        with pytest.raises(Fault):
            read_file(b"XL2 1   \x81\xa8Versions" + huge)


def test_old_journal_with_millions_of_values_is_rejected_early():
    file = b"XL2 1   " + msgpack.packb({"Versions": [None] * MIB})
    with memory_below(8 * MIB), pytest.raises(Fault):
        read_file(file)


def test_deep_nesting_is_rejected():
    with pytest.raises(Fault):
        read_journal(journal_of(b"\x81\xa1x" + b"\x91" * MIB))
