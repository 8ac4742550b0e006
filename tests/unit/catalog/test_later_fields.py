"""A field, enum member or class with ``Since`` gives its level to every value that uses it."""

from copy import replace
from typing import Annotated, NamedTuple

import pytest
from msgspec import Struct

from sos.base import features
from sos.base.errors import Corruption, NewerFormat
from sos.base.features import LEVEL, LEVEL_UNKNOWN
from sos.base.packing import PackingError, pack, unpack
from sos.catalog.schema import keys, lives, tables
from sos.catalog.schema.codec import command_level, decode_command, encode_command
from sos.catalog.schema.command_registry import CommandRegistry, Tagged
from sos.catalog.schema.commands import PutBucketSetting, RaiseLevel
from sos.catalog.schema.fields import BucketName
from sos.catalog.schema.later_fields import (
    document_codec,
    document_level,
    extension_of,
    forbid_later_fields,
)
from sos.catalog.schema.layout import Computed
from sos.catalog.schema.model import BucketSetting
from sos.catalog.schema.released.versions import Registry, Version
from sos.catalog.schema.rows import seal
from sos.shared.since import FROZEN_LEVEL, Since, StoredEnum
from tests.support.samples.catalog import put

NEXT = LEVEL + 1

with pytest.MonkeyPatch.context() as _patch:
    _patch.setattr(features, "LEVEL", NEXT)

    class Finish(StoredEnum):
        MATTE = 1
        GLOSS = 2, Since(NEXT)

    class Label(NamedTuple):
        text: str = ""
        font: Annotated[str, Since(NEXT)] = ""

    class Paint(Struct, frozen=True, kw_only=True):
        bucket: BucketName
        # The position of a later field in a dataclass does not matter.
        title: Annotated[Label | None, Since(LEVEL)] = None
        finish: Finish = Finish.MATTE
        labels: tuple[tuple[int, Label], ...] = ()
        is_sealed: bool = False
        copy_to: Annotated[BucketName, Since(LEVEL)] = "none"

    @Since(NEXT)
    class Polish(Struct, frozen=True, kw_only=True):
        bucket: BucketName

    class Once(Struct, frozen=True, kw_only=True):
        write: Paint | Polish


PLAIN = Paint(bucket="b", labels=((1, Label("a")),))
PLAIN_BYTES = pack([43, 1, "b", 1, [[1, ["a"]]]])
NEWER = {
    "field": (replace(PLAIN, copy_to="c"), LEVEL),
    "enum member": (replace(PLAIN, finish=Finish.GLOSS), NEXT),
    "nested field": (replace(PLAIN, labels=((1, Label("a")), (2, Label("b", "serif")))), NEXT),
    "record in a field": (replace(PLAIN, title=Label("t")), LEVEL),
    "field in a field": (replace(PLAIN, title=Label("t", "serif"), copy_to="c"), NEXT),
    "released wrapper": (replace(PLAIN, is_sealed=True, copy_to="c"), LEVEL),
}


@pytest.fixture
def next_release(monkeypatch):
    monkeypatch.setattr(features, "LEVEL", NEXT)


@pytest.fixture
def registry(next_release):
    forms = Registry("command")
    layout = "bucket finish labels"
    forms.declare(43, Version(1, 8), fenced=False, layout=layout, indirect="is_sealed")(Paint)
    forms.declare_wrapper(
        44,
        Version(1, 9, when=lambda paint: paint.is_sealed),
        (Paint,),
        split=lambda paint: (paint,),
        join=lambda paint: replace(paint, is_sealed=True),
    )
    write = Computed(forms.decode, lambda _, once: forms.encode(once.write))
    forms.declare(45, Version(1, 9), fenced=False, computed={"write": write})(Once)
    return CommandRegistry(forms, Tagged(46, Polish, fenced=False))


def level_of(registry, command):
    return registry.levels[tuple(unpack(registry.encode(command))[:2])]


# --- commands -------------------------------------------------------------------------------------
def test_command_keeps_its_bytes_while_its_later_fields_are_unset(registry):
    assert registry.encode(PLAIN) == PLAIN_BYTES
    assert registry.decode(PLAIN_BYTES) == PLAIN
    assert level_of(registry, PLAIN) == 8
    assert level_of(registry, Once(write=PLAIN)) == 9


@pytest.mark.parametrize("name", NEWER)
def test_level_follows_from_what_is_set(registry, name):
    paint, level = NEWER[name]

    for command in (paint, Once(write=paint)):
        assert level_of(registry, command) == level
        assert registry.decode(registry.encode(command)) == command


def test_extended_form_holds_the_base_form_and_the_sorted_fields(registry):
    later = {"copy_to": ["c"], "title": [["t"], {"font": ["serif"]}]}

    assert registry.encode(NEWER["field in a field"][0]) == pack([0, NEXT, PLAIN_BYTES, later])


def test_new_command_gives_its_level_to_an_enclosing_command(registry):
    polish = Polish(bucket="b")

    assert registry.encode(polish) == pack([46, 1, "b"])
    for command in (polish, Once(write=polish)):
        assert level_of(registry, command) == NEXT
        assert registry.decode(registry.encode(command)) == command


@pytest.mark.parametrize(
    "array",
    [
        [43, 1, "b", Finish.GLOSS.value, []],  # Older nodes reject these two, so all nodes must.
        [45, 1, pack([46, 1, "b"])],
        [0, LEVEL, pack([43, 1, "b", Finish.GLOSS.value, []]), {}],
        [0, LEVEL, PLAIN_BYTES, {"labels": {0: {1: {"font": ["serif"]}}}}],
        [0, NEXT, PLAIN_BYTES, {"unknown": ["c"]}],
        [0, NEXT, PLAIN_BYTES, {"bucket": ["c"]}],
        [0, NEXT, PLAIN_BYTES, {"copy_to": ["none"]}],
        [0, NEXT, PLAIN_BYTES, {"copy_to": [""]}],
        [0, NEXT, PLAIN_BYTES, {"copy_to": "c"}],
        [0, NEXT, PLAIN_BYTES, {"copy_to": []}],
        [0, NEXT, PLAIN_BYTES, {"copy_to": ["c", {}]}],
        [0, NEXT, PLAIN_BYTES, {"title": [["t"]], "copy_to": ["c"]}],
        [0, NEXT, PLAIN_BYTES, {"finish": {}}],
        [0, NEXT, PLAIN_BYTES, {"labels": {}}],
        *(
            [0, NEXT, PLAIN_BYTES, {"labels": {index: {1: {"font": ["serif"]}}}}]
            for index in (1, -1, False, "0", None)
        ),
        [0, NEXT, PLAIN_BYTES, []],
        [0, NEXT, PLAIN_BYTES, None],
        [0, NEXT, PLAIN_BYTES],
        [0, NEXT, PLAIN_BYTES, {}, {}],
        [0, NEXT, unpack(PLAIN_BYTES), {}],
        [0, NEXT, pack([0, NEXT, PLAIN_BYTES, {"copy_to": ["c"]}]), {}],
        [45, 1, pack([0, NEXT, PLAIN_BYTES, {"copy_to": ["c"]}])],
        [0, FROZEN_LEVEL, PLAIN_BYTES, {}],
        [0, NEXT + 1, PLAIN_BYTES, {}],
    ],
)
def test_bytes_that_no_encoder_writes_are_refused(registry, array):
    with pytest.raises(PackingError):
        registry.decode(pack(array))


def test_command_of_a_later_release_has_an_unknown_level():
    """The leader refuses such a command, and apply stops at it."""
    data = pack([0, NEXT, encode_command(put("k")), {"label": ["new"]}])

    assert command_level(data) == LEVEL_UNKNOWN


def test_unknown_field_of_a_known_level_is_never_dropped():
    with pytest.raises(PackingError):
        decode_command(pack([0, LEVEL, encode_command(put("k")), {"label": ["new"]}]))


def test_raising_the_level_needs_no_declaration():
    data = encode_command(RaiseLevel(level=LEVEL))

    assert command_level(data) == LEVEL
    assert decode_command(data) == RaiseLevel(level=LEVEL)


def test_setting_has_the_level_of_its_document():
    setting = BucketSetting.WEBSITE
    document = pack([0, LEVEL, b"", {}])
    command = PutBucketSetting(access_key="KEY", bucket="b", setting=setting, document=document)

    assert command_level(encode_command(command)) == LEVEL
    assert decode_command(encode_command(command)) == command


# --- rows and documents ---------------------------------------------------------------------------
@pytest.fixture
def table(next_release):
    table = tables.declare_table(
        0x7F, "paints", Paint, lives.BOOKKEEPING, secret=None, tag=200, key=str.encode
    )
    yield table
    del keys.TABLES[0x7F], tables.TABLES_BY_PREFIX[table.prefix]


def read_row(table, body):
    return table.decode(table.row_key("k"), seal(table.row_key("k"), body))


def test_row_keeps_its_bytes_while_its_later_fields_are_unset(table):
    assert unpack(table.encode(PLAIN)) == [200, 1, "b", 1, [[1, ["a"]]], False]
    assert read_row(table, table.encode(PLAIN)) == PLAIN


@pytest.mark.parametrize("name", NEWER)
def test_row_stores_later_fields_under_their_level(table, name):
    paint, level = NEWER[name]

    assert unpack(table.encode(paint))[:2] == [200, level]
    assert read_row(table, table.encode(paint)) == paint


def test_row_of_a_later_release_is_no_damage(table):
    with pytest.raises(NewerFormat):
        read_row(table, pack([200, NEXT + 1, table.encode(PLAIN), {"unknown": [1]}]))


@pytest.mark.parametrize("parts", [(PLAIN_BYTES, {}), ("text", {}), (None, {"unknown": [1]})])
def test_malformed_extended_row_is_corrupt(table, parts):
    base, later = parts

    with pytest.raises(Corruption):
        read_row(table, pack([200, NEXT, base or table.encode(PLAIN), later]))


def test_document_states_its_level(next_release):
    decode, encode = document_codec(tuple[Label, ...])
    old = (Label("a"),)
    new = (Label("a", "serif"),)

    assert pack(encode(old)) == pack([["a"]])
    assert [document_level(pack(encode(labels))) for labels in (old, new)] == [0, NEXT]
    assert [decode(unpack(pack(encode(labels)))) for labels in (old, new)] == [old, new]


# --- declarations ---------------------------------------------------------------------------------
def test_faulty_declarations_fail_at_import():
    class NoDefault(Struct, frozen=True, kw_only=True):
        size: Annotated[int, Since(LEVEL)]

    class ReleasedLevel(Struct, frozen=True, kw_only=True):
        size: Annotated[int, Since(FROZEN_LEVEL)] = 0

    class OnlyAPart(Struct, frozen=True, kw_only=True):
        size: Annotated[int, Since(LEVEL)] | None = None

    class NotLast(NamedTuple):
        size: Annotated[int, Since(LEVEL)] = 0
        count: int = 0

    faults = {NoDefault: "default", ReleasedLevel: "released", OnlyAPart: "whole", NotLast: "last"}
    for cls, message in faults.items():
        with pytest.raises(AssertionError, match=message):
            extension_of(cls)
    with pytest.raises(AssertionError, match="raise LEVEL"):
        Since(NEXT)
    with pytest.raises(AssertionError, match="needs @Since"):
        CommandRegistry(Registry("command"), Tagged(43, Paint, fenced=False))
    with pytest.raises(AssertionError, match="cannot hold the later fields"):
        forbid_later_fields(Once)
