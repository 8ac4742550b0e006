"""A field, enum member or class cannot join a released format without its feature level."""

import importlib
import json
import pkgutil
from enum import Enum
from typing import Annotated, get_args, get_origin

import pytest
from msgspec import Struct

from sos import shared
from sos.base.features import LEVEL
from sos.catalog import schema
from sos.catalog.schema.commands import Command, Idempotent
from sos.catalog.schema.fields import Codec
from sos.catalog.schema.model import BlobBody
from sos.shared.since import Since, StoredEnum, field_levels, field_types, is_record_type
from tests.support.release.fixtures import LEVELS
from tests.support.release.schema import PINNED, describe, stored_classes

RELEASED = json.loads(PINNED.read_text())
CLASSES = {cls.__name__: cls for cls in stored_classes()}


@pytest.mark.parametrize("name", RELEASED["classes"])
def test_released_class_has_gained_nothing_without_a_level(name):
    assert describe(CLASSES[name], RELEASED["level"]) == RELEASED["classes"][name], (
        "declare what is new with Since and a level that is not released, and keep the rest"
    )


def test_classes_of_the_last_release_are_pinned():
    assert RELEASED["level"] == max(LEVELS.values())


def test_class_names_are_unique():
    """The pins and ``released.appended`` identify a class by its name."""
    assert len(CLASSES) == len(stored_classes())


def test_no_later_field_is_in_a_class_that_is_encoded_by_other_means():
    """The encoder of such a class would drop the field."""
    modules = [
        importlib.import_module(module.name)
        for package in (schema, shared)
        for module in pkgutil.walk_packages(package.__path__, f"{package.__name__}.")
    ]
    classes = {
        cls
        for module in modules
        for cls in vars(module).values()
        if isinstance(cls, type) and cls.__module__ == module.__name__ and is_record_type(cls)
    }

    assert {cls for cls in classes if field_levels(cls)} <= set(CLASSES.values())


def test_every_enum_in_a_command_can_declare_levels():
    enums = [cls for cls in CLASSES.values() if issubclass(cls, Enum)]

    assert [cls for cls in enums if not issubclass(cls, StoredEnum)] == []


def body_paths(annotation, path):
    """Yield the path of each field that stores a body in the released form."""
    if annotation is BlobBody:
        yield path
    elif get_origin(annotation) is Annotated:
        inner, *markers = get_args(annotation)
        has_own_codec = any(isinstance(marker, Codec) for marker in markers)
        if not has_own_codec or BlobBody not in (inner, *get_args(inner)):
            yield from body_paths(inner, path)
    elif is_record_type(annotation):
        for name, field_type in field_types(annotation).items():
            yield from body_paths(field_type, f"{path}.{name}")
    else:
        for argument in get_args(annotation):
            yield from body_paths(argument, path)


def test_only_released_fields_use_the_released_form_of_a_body():
    """That form omits the scheme and the fragments, which a wrapper adds for these fields alone."""
    commands = [cls for cls in get_args(Command) if cls is not Idempotent]

    assert sorted(path for cls in commands for path in body_paths(cls, cls.__name__)) == [
        "CopyObject.new.body",
        "ImportVersion.whole.body",
        "PutObject.body",
        "Transact.operations.body",
        "UploadPart.body",
    ], "annotate the new body with a Codec that also stores its scheme and fragments"


def test_description_shows_only_what_lacks_a_later_level():
    class Sample(Struct, frozen=True, kw_only=True):
        old: int
        declared: Annotated[int, Since(LEVEL)] = 0
        forgotten: int = 0

    class Color(StoredEnum):
        RED = 1
        DECLARED = 2, Since(LEVEL)
        FORGOTTEN = 3

    assert describe(Sample, LEVEL - 1) == "old forgotten"
    assert describe(Sample, LEVEL) == f"old forgotten declared@{LEVEL}=0"
    assert describe(Color, LEVEL - 1) == "RED=1 FORGOTTEN=3"
