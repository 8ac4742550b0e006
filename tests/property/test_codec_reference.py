"""The codec writes the bytes that 0.9.0 writes, and accepts and refuses the same bytes."""

import itertools
import random
from collections import OrderedDict
from copy import replace
from enum import IntEnum, StrEnum

import msgpack
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from sos.base.packing import PackingError, pack, unpack
from sos.catalog.schema import codec, records
from sos.catalog.schema.commands import CopyObject, PutObject
from sos.catalog.schema.model import KmsLabel, StoredHeaders
from tests.support.catalog import reference_codec as reference
from tests.support.fuzz.msgpack_values import ODD_ITEMS, mutated
from tests.support.samples.catalog import RESULTS
from tests.support.samples.codec_cases import ALL_COMMANDS, CASES

ENCODINGS = [codec.encode_command(command) for command in ALL_COMMANDS.values()]
ENCODINGS += [codec.encode_result(result) for result in RESULTS.values()]
ROWS = [[bytes(16), number, data] for number, data in enumerate(ENCODINGS[:3])]
seeds = st.integers(0, 2**64)


def outcome(decode, *arguments):
    """Return the value as text, in which 1, 1.0 and True differ, or None for a refusal."""
    try:
        return repr(decode(*arguments))
    except PackingError:
        return None


def outcomes(inputs):
    decoders = (codec.decode_command, codec.decode_result, codec.command_level)
    return [[outcome(decode, data) for decode in decoders] for data in inputs]


# --- decoding -------------------------------------------------------------------------------------
@settings(max_examples=30, deadline=None)
@given(seed=seeds)
def test_mutated_commands_and_results_decode_as_in_the_reference(seed):
    rng = random.Random(seed)
    inputs = [mutated(data, rng) for data in ENCODINGS]

    with reference.installed():
        expected = outcomes(inputs)

    assert outcomes(inputs) == expected
    accepted = sum(bool(command or result) for command, result, _ in expected)
    assert len(inputs) / 10 < accepted < len(inputs) * 9 / 10, "the mutations test too little"


def test_odd_items_decode_as_in_the_reference_even_where_they_are_ignored():
    """A surplus item of CreateBucket is never validated, so only the unpacker can refuse it."""
    create_bucket = pack([1, 2, "KEY", "bucket", 1, [], None])[:-1]
    inputs = [*ODD_ITEMS, *(create_bucket + item for item in ODD_ITEMS)]

    with reference.installed():
        expected = outcomes(inputs)

    assert outcomes(inputs) == expected
    assert {command is None for command, _, _ in expected[len(ODD_ITEMS) :]} == {False, True}


@settings(max_examples=30, deadline=None)
@given(seed=seeds)
def test_mutated_entries_decode_as_in_the_reference(seed):
    rng = random.Random(seed)
    for _ in range(100):
        payload = b"\x01" + mutated(pack(ROWS[: rng.randint(0, 3)]), rng)
        expected = outcome(reference.decode_entry_rows, payload)
        assert outcome(codec.decode_entry_rows, payload) == expected, payload


def test_entries_at_the_limits_decode_as_in_the_reference():
    items = [pack(item) for item in ROWS[0]]
    payloads = [b"\x01" + pack([[bytes(16), 0, b""]] * count) for count in (2**16, 2**16 + 1)]
    for at, item in itertools.product(range(3), ODD_ITEMS):
        payloads.append(b"".join([b"\x01\x91\x93", *items[:at], item, *items[at + 1 :]]))

    for payload in payloads:
        expected = outcome(reference.decode_entry_rows, payload)
        assert outcome(codec.decode_entry_rows, payload) == expected, payload[:99]


# --- encoding -------------------------------------------------------------------------------------
class Text(str):
    __slots__ = ()

    def __str__(self):
        return "another text"


_SUBCLASSES = (
    *(Text("a"), type("Bytes", (bytes,), {})(b"a"), type("Int", (int,), {})(300)),
    *(IntEnum("Number", "ONE").ONE, StrEnum("Word", "ONE").ONE, OrderedDict(b=1, a=2)),
    *(bytearray(b"a"), memoryview(b"abc")[1:]),
)
_LENGTHS = st.sampled_from((15, 16, 31, 32, 255, 256, 65_535, 65_536))
_SCALARS = st.one_of(
    st.none() | st.booleans() | st.floats() | st.text() | st.binary(),
    st.integers(-(2**63), 2**64 - 1),
    st.builds(lambda bits, step: 2**bits + step, st.integers(0, 63), st.integers(-1, 0)),
    st.builds(lambda bits, step: step - 2**bits, st.integers(0, 62), st.integers(-1, 0)),
    st.builds(
        lambda unit, length: unit * length, st.sampled_from(("a", "é", b"a", (0,))), _LENGTHS
    ),
)
values = st.recursive(
    _SCALARS
    | st.sampled_from(_SUBCLASSES)
    | st.builds(msgpack.Timestamp, st.integers(-(2**63), 2**63 - 1), st.integers(0, 10**9 - 1)),
    lambda inner: (
        st.lists(inner) | st.lists(inner).map(tuple) | st.dictionaries(_SCALARS, inner, max_size=20)
    ),
    max_leaves=20,
)


@settings(max_examples=300, deadline=None)
@given(value=values)
def test_values_pack_as_in_the_reference(value):
    assert pack(value) == reference.pack(value)


@pytest.mark.parametrize("value", [2**64, -(2**63) - 1, "\ud800", object()], ids=ascii)
def test_values_without_an_encoding_fail_as_in_the_reference(value):
    with pytest.raises((OverflowError, UnicodeEncodeError, TypeError)) as expected:
        reference.pack(value)
    with pytest.raises(expected.type):
        pack(value)


def test_samples_encode_and_rows_decode_as_in_the_reference():
    labelled = replace(RESULTS["stored"], kms_label=KmsLabel.WITH_BUCKET_KEY)
    results = [*RESULTS.values(), labelled, replace(RESULTS["stored"], skipped=1)]

    def convert():
        return (
            [codec.encode_command(command) for command in ALL_COMMANDS.values()],
            [codec.encode_result(result) for result in results],
            [decode(key, records.seal(key, body)) for key, body, decode, _ in CASES.values()],
        )

    with reference.installed():
        expected = convert()

    assert convert() == expected


@pytest.mark.parametrize("cls", [PutObject, CopyObject])
@settings(max_examples=150, deadline=None)
@given(data=st.data())
def test_any_mix_of_features_gets_the_wrappers_of_the_reference(cls, data):
    samples = [command for command in ALL_COMMANDS.values() if type(command) is cls]
    fields = {}
    for name in cls.__struct_fields__:
        choices = {repr(value): value for value in (getattr(sample, name) for sample in samples)}
        fields[name] = data.draw(st.sampled_from(list(choices.values())))
    header_fields = {
        "storage_class": data.draw(st.sampled_from(["STANDARD", "GLACIER", ""])),
        "redirect_location": data.draw(st.sampled_from([None, "/new", ""])),
    }
    fields |= header_fields if cls is CopyObject else {"headers": StoredHeaders(**header_fields)}
    command = cls(**fields)

    encoded = codec.encode_command(command)

    with reference.installed():
        assert encoded == codec.encode_command(command)
    tags = []
    while type((array := unpack(encoded))[2]) is bytes:
        tags.append(array[0])
        encoded = array[2]
    assert [tag for tag in tags if tag] == reference.wrapper_tags(command)
