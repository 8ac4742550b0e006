"""Gives each command its tag, and joins the base forms and the extended form. Pure.

A new command needs one line in ``COMMAND_REGISTRY`` below. The tags of the commands up to feature
level 20 are in ``released``. A tag is below 128, and is never reused.
"""

from functools import partial
from typing import Any, Final, NamedTuple, get_args

from sos.base.packing import pack
from sos.catalog.schema.commands import Command, RaiseLevel
from sos.catalog.schema.fields import refuse
from sos.catalog.schema.later_fields import (
    EXTENDED_TAG,
    Extension,
    extended_levels,
    extension_of,
    forbid_later_fields,
)
from sos.catalog.schema.layout import decode_versioned
from sos.catalog.schema.mirroring.mirrors import RecordMirrorContact
from sos.catalog.schema.numbering import SkipNumbers
from sos.catalog.schema.released import wrappers  # noqa: F401 - it completes COMMAND_FORMS
from sos.catalog.schema.released.commands import COMMAND_FORMS
from sos.catalog.schema.released.versions import Registry, Version
from sos.catalog.schema.security.aws_mode import RecordAwsMode
from sos.catalog.schema.snapshots.history import RepairMarks
from sos.catalog.schema.trusted_time import RecordTime
from sos.shared.since import FROZEN_LEVEL, class_level


class Tagged(NamedTuple):
    """A command class with ``@Since``, and its tag.

    A command is ``fenced`` if a bucket's policy or ACL can allow it. It then has an
    ``access_epoch``. The commands of the operator and of the leader are not fenced.
    """

    tag: int
    cls: type
    fenced: bool


class CommandRegistry[C]:
    """The encoders, decoders and feature levels of all commands.

    ``decoders`` and ``levels`` are keyed by the tag and the version that begin a command's bytes.
    The extended form is always the outermost one, so these two numbers give the command's level.
    """

    def __init__(self, forms: Registry[C], *commands: Tagged) -> None:
        """Add ``commands`` to the base forms in ``forms``, and extend all of them."""
        for tag, cls, fenced in commands:
            level = class_level(cls)
            assert level > FROZEN_LEVEL, f"{cls.__name__} needs @Since with its feature level"
            assert tag != EXTENDED_TAG, f"tag {tag} is already in use"
            forms.declare(tag, Version(1, level), fenced=fenced)(cls)
        self._forms = forms
        self._extensions = {cls: found for cls in forms.encoders if (found := extension_of(cls))}
        self.fenced = forms.fenced
        self.encoders = forms.encoders.copy()
        self.decoders = forms.decoders.copy()
        self.levels = forms.levels.copy()
        # Only the classes that contain a ``Since`` pay for the search.
        for cls, extension in self._extensions.items():
            self.encoders[cls] = partial(self._encode_extensible, extension)
        for start, classes in forms.classes.items():
            if not self._extensions.keys().isdisjoint(classes):
                self.decoders[start] = partial(self._decode_base, start)
        for level in extended_levels():
            self.decoders[EXTENDED_TAG, level] = partial(self._decode_extended, level)
            self.levels[EXTENDED_TAG, level] = level

    def encode(self, command: C) -> bytes:
        """Return the canonical bytes of ``command``."""
        return pack(self.encoders[type(command)](command))

    def decode(self, data: bytes) -> C:
        """Return the command in ``data``. Raises: PackingError."""
        return decode_versioned(self.decoders, data, "command")

    def _encode_extensible(self, extension: Extension, command: object) -> list[object]:
        base: list[Any] = self._forms.encoders[type(command)](command)
        base_level = self._forms.levels[base[0], base[1]]
        return extension.extend(command, base, base_level=base_level) or base

    def _decode_base(self, start: tuple[int, int], fields: list[Any]) -> C:
        command = self._forms.decoders[start](fields)
        if extension := self._extensions.get(type(command)):
            extension.check_base(command, self._forms.levels[start])
        return command

    def _decode_extended(self, level: int, fields: list[Any]) -> Any:  # noqa: ANN401
        base, later = fields
        command = self._forms.decode(base)
        if extension := self._extensions.get(type(command)):
            command = extension.restore(command, level, later)
        elif later != {}:
            raise refuse("map of later fields")
        # The base forms of RaiseLevel end at level 20. Above it, the form's level is the value.
        return RaiseLevel(level=level) if type(command) is RaiseLevel else command


COMMAND_REGISTRY: Final[CommandRegistry[Command]] = CommandRegistry(
    COMMAND_FORMS,
    Tagged(27, RecordTime, fenced=False),
    Tagged(28, RepairMarks, fenced=False),
    Tagged(29, RecordMirrorContact, fenced=False),
    Tagged(96, RecordAwsMode, fenced=False),
    Tagged(97, SkipNumbers, fenced=False),
)
assert COMMAND_REGISTRY.encoders.keys() == set(get_args(Command)), "a command lacks its tag"
forbid_later_fields(RaiseLevel)  # Such a field would change the level that the command raises.
