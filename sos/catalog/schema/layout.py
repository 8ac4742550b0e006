"""Derives the encoder and the decoder of a value from one declaration. Pure.

A value is stored as the msgpack array ``[tag, version, fields...]``. The annotation of each field
selects its ``Codec``. By default, the array holds all fields in the order of the class. Final
fields with the metadata ``SINCE_V2`` or ``SINCE_V3`` are omitted while they have their defaults.

A value with several versions gives a layout, which is a string of these tokens:

    name      A field of the class, or an entry of ``computed``.
    v2:       The following fields were added in version 2. The array may end here.
    [a b]     A nested array. An array has at most one.
    ...       Surplus items are ignored.
    *name     Surplus items are passed to ``finish`` as ``name``.

The encoder writes the oldest version that can hold the value, so that old nodes can apply as much
as possible. The decoder accepts an array that ends at any version marker, whatever its version
number, because released nodes do. All replicas must accept and reject exactly the same bytes.
"""

from __future__ import annotations

import dataclasses
import re
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from enum import Enum
from functools import partial
from operator import attrgetter
from types import NoneType
from typing import (
    Annotated,
    Any,
    Final,
    Generic,
    NamedTuple,
    TypeVar,
    get_args,
    get_origin,
    get_type_hints,
)

from sos.base.packing import PackingError, pack, unpack
from sos.catalog.schema.fields import CODECS, Codec, items, number, refuse

_Value = TypeVar("_Value")
_Class = TypeVar("_Class", bound=type)
_Getter = Callable[[Any], object]

_TOKEN: Final = re.compile(r"[\[\]]|[^\s\[\]]+")
_NESTED: Final = "["


class Version(NamedTuple):
    """One version of a command, and the feature level that a node needs to apply it.

    The encoder selects a version if a field that the version added differs from its default, if
    ``when`` returns True, or if the field in ``implies`` has the given value. An implied field is
    not stored: the version number stands for it. ``check`` refuses decoded fields that this
    version cannot hold.
    """

    number: int
    level: int
    when: Callable[[Any], bool] | None = None
    implies: tuple[str, object] | None = None
    check: Callable[[dict[str, Any]], object] | None = None


class Computed(NamedTuple):
    """An array item that is not a plain field. ``encode`` takes the version and the whole value."""

    decode: Callable[[Any], Any]
    encode: Callable[[int, Any], object]


def codec_of(annotation: Any) -> Codec:  # noqa: ANN401 - any type expression
    """Return the codec for a field's annotation. Raises: TypeError if the type has none."""
    if annotation in CODECS:
        return CODECS[annotation]
    origin = get_origin(annotation)
    arguments = get_args(annotation)
    if origin is Annotated:
        codec: Codec = arguments[1]
        return codec
    if origin is tuple:
        if arguments[-1] is Ellipsis:
            return _sequence(codec_of(arguments[0]))
        return _fixed_tuple([codec_of(argument) for argument in arguments])
    if len(arguments) == 2 and arguments[1] is NoneType:
        return _optional(codec_of(arguments[0]))
    if isinstance(annotation, type) and issubclass(annotation, Enum):
        return Codec(lambda item: annotation(number(item)), attrgetter("value"))
    if dataclasses.is_dataclass(annotation) or hasattr(annotation, "_fields"):
        layout = Layout(annotation)
        return Codec(lambda item: annotation(**layout.decode(items(item))), layout.record_encoder())
    raise TypeError(f"no codec for the type {annotation!r}")


def _optional(codec: Codec) -> Codec:
    decode, encode = codec
    return Codec(
        lambda item: None if item is None else decode(item),
        None if encode is None else lambda field: None if field is None else encode(field),
    )


def _sequence(codec: Codec) -> Codec:
    decode, encode = codec
    return Codec(
        lambda item: tuple(map(decode, items(item))),
        None if encode is None else lambda field: [encode(element) for element in field],
    )


def _fixed_tuple(codecs: Sequence[Codec]) -> Codec:
    def decode(item: object) -> tuple[object, ...]:
        return tuple([c.decode(part) for c, part in zip(codecs, items(item), strict=True)])

    def encode(field: Sequence[object]) -> list[object]:
        pairs = zip(codecs, field, strict=True)
        return [part if c.encode is None else c.encode(part) for c, part in pairs]

    return Codec(decode, encode if any(codec.encode for codec in codecs) else None)


class Layout:
    """The items of one array, in all versions. The module docstring describes ``text``."""

    def __init__(
        self,
        cls: Any,  # noqa: ANN401 - a dataclass or a named tuple
        text: str | Iterator[str] | None = None,
        computed: Mapping[str, Computed] | None = None,
        since: int = 1,
    ) -> None:
        self.added_in: dict[str, int] = {}  # The first version of each item, nested ones included.
        self._decoders: list[tuple[str, Callable[[Any], Any]]] = []
        # For each item, its first version and a function that returns its getter for a version.
        self._getters: list[tuple[int, Callable[[int], _Getter]]] = []
        self._lengths: set[int] = set()
        self._surplus: str | None = None
        types = get_type_hints(cls, include_extras=True)
        declared = dataclasses.fields(cls) if dataclasses.is_dataclass(cls) else ()
        self._appended = [one for one in declared if "version" in one.metadata]
        names = list(types)
        for one in self._appended:
            if (marker := f"v{one.metadata['version']}:") not in names:
                names.insert(names.index(one.name), marker)
        # Python matches interned names to keyword parameters much faster.
        tokens = map(sys.intern, _TOKEN.findall(text) if isinstance(text, str) else text or names)
        for token in tokens:
            if token == "]":  # noqa: S105 - not a password
                break
            if token.endswith(":"):
                since = int(token[1:-1])
                self._lengths.add(len(self._decoders))
            elif token.startswith(("...", "*")):
                self._surplus = token.lstrip(".*")
            elif token == _NESTED:
                self._add_nested(Layout(cls, tokens, computed, since), since)
            elif computed and token in computed:
                self._add_computed(token, computed[token], since)
            else:
                self._add_field(token, codec_of(types[token]), since)
        self._lengths.add(len(self._decoders))

    def _add_nested(self, nested: Layout, since: int) -> None:
        self.added_in |= nested.added_in
        self._decoders.append((_NESTED, lambda item: nested.decode(items(item))))
        self._getters.append((since, nested.encoder))

    def _add_computed(self, name: str, computed: Computed, since: int) -> None:
        self.added_in[name] = since
        self._decoders.append((name, computed.decode))
        self._getters.append((since, lambda version: partial(computed.encode, version)))

    def _add_field(self, name: str, codec: Codec, since: int) -> None:
        encode = codec.encode
        getter = attrgetter(name) if encode is None else lambda value: encode(getattr(value, name))
        self.added_in[name] = since
        self._decoders.append((name, codec.decode))
        self._getters.append((since, lambda _version: getter))

    def encoder(self, version: int, *head: int) -> Callable[[Any], list[object]]:
        """Return a function that lists ``head`` and then the items of a value in ``version``."""
        getters = [make(version) for since, make in self._getters if since <= version]

        def encode(value: object) -> list[object]:
            array: list[object] = [*head]
            for get in getters:
                array.append(get(value))  # noqa: PERF401 - a comprehension is slower here
            return array

        return encode

    def record_encoder(self, tag: int | None = None) -> Callable[[Any], list[object]]:
        """Return an encoder of the oldest version that fits. A nested record has no ``tag``."""

        def encoder_of(version: int) -> Callable[[Any], list[object]]:
            return self.encoder(version) if tag is None else self.encoder(version, tag, version)

        oldest = encoder_of(1)
        newest_first = [(one, encoder_of(one.metadata["version"])) for one in self._appended[::-1]]

        def encode(value: object) -> list[object]:
            for appended, encoder in newest_first:
                if getattr(value, appended.name) != appended.default:
                    return encoder(value)
            return oldest(value)

        return encode if newest_first else oldest

    def lengths(self) -> list[int]:
        """Return the number of items in each version, oldest first."""
        return sorted(self._lengths)

    def decode(self, array: Sequence[Any]) -> dict[str, Any]:
        """Validate an unpacked array and return its fields by name.

        Raises: ValueError (which includes PackingError), TypeError, LookupError.
        """
        decoders = self._decoders
        fields: dict[str, Any] = {}
        if len(array) not in self._lengths:
            if self._surplus is None or len(array) < len(decoders):
                raise refuse("number of fields")
            if self._surplus:
                fields[self._surplus] = array[len(decoders) :]
        for (name, decode), item in zip(decoders, array):  # noqa: B905 - lengths are checked above
            fields[name] = decode(item)
        if _NESTED in fields:
            fields.update(fields.pop(_NESTED))
        return fields


class Registry(Generic[_Value]):
    """The encoders, decoders and feature levels of a family of tagged values."""

    def __init__(self, noun: str) -> None:
        self._noun = noun
        self.encoders: dict[type, Callable[[Any], list[object]]] = {}
        self.decoders: dict[tuple[int, int], Callable[[list[Any]], _Value]] = {}
        self.levels: dict[tuple[int, int], int] = {}
        self.fenced: set[type] = set()

    def encode(self, value: _Value) -> bytes:
        """Return the canonical bytes of ``value``."""
        return pack(self.encoders[type(value)](value))

    def decode(self, data: bytes) -> _Value:
        """Return the value in ``data``. Raises: PackingError."""
        return decode_versioned(self.decoders, data, self._noun)

    def declare(
        self,
        tag: int,
        *versions: Version,
        fenced: bool,
        layout: str | None = None,
        computed: Mapping[str, Computed] | None = None,
        finish: Callable[[dict[str, Any]], None] | None = None,
        indirect: str = "",
    ) -> Callable[[_Class], _Class]:
        """Return a decorator that registers a dataclass under ``tag``.

        ``versions`` are in ascending order. ``finish`` validates or converts the decoded fields in
        place. ``indirect`` names the fields that a wrapper or a computed item stores. Any other
        field that the layout omits is an error, because the encoder would drop it.

        ``fenced`` says that a bucket's access settings authorize the command, so that it needs a
        fencing token. The commands of the operator and of the leader are not fenced.
        """
        assert versions, "a declaration needs a version and its feature level"

        def register(cls: _Class) -> _Class:
            parsed = Layout(cls, layout, computed)
            defaults = {field.name: field.default for field in dataclasses.fields(cls)}
            implied = [version.implies[0] for version in versions if version.implies]
            missing = defaults.keys() - {*parsed.added_in, *implied, *indirect.split()}
            assert not missing, f"the layout of {cls.__name__} omits {sorted(missing)}"
            assert fenced == ("access_epoch" in defaults), "fenced commands have an access_epoch"
            if fenced:
                self.fenced.add(cls)
            for version in versions:
                self._add_decoder(tag, version, _decoder(cls, parsed, version, finish))
            self.encoders[cls] = _encoder(tag, parsed, versions, defaults)
            return cls

        return register

    def declare_wrapper(
        self,
        tag: int,
        version: Version,
        classes: tuple[type, ...],
        *,
        split: Callable[[Any], tuple[Any, ...]],
        join: Callable[..., _Value],
    ) -> None:
        """Register ``[tag, version, bytes of another value, items...]`` for ``classes``.

        A value is wrapped if ``version.when`` holds. ``split`` returns the inner value followed by
        the items, and ``join`` is its inverse. A later wrapper encloses an earlier one.
        """
        when = version.when
        assert when is not None

        def encode(encode_inner: Callable[[Any], list[object]], value: object) -> list[object]:
            if not when(value):
                return encode_inner(value)
            inner, *rest = split(value)
            return [tag, version.number, pack(encode_inner(inner)), *rest]

        def decode(array: list[Any]) -> _Value:
            data, *rest = array
            inner = self.decode(data)
            if not isinstance(inner, classes):
                raise refuse(f"wrapped {self._noun}")
            return join(inner, *rest)

        self._add_decoder(tag, version, decode)
        for cls in classes:
            self.encoders[cls] = partial(encode, self.encoders[cls])

    def _add_decoder(
        self, tag: int, version: Version, decode: Callable[[list[Any]], _Value]
    ) -> None:
        assert (tag, version.number) not in self.decoders, f"tag {tag} is already in use"
        assert max(tag, version.number) < 128, "the tag and the version must each pack to one byte"
        self.decoders[tag, version.number] = decode
        self.levels[tag, version.number] = version.level


def _decoder(
    cls: type, layout: Layout, version: Version, finish: Callable[[dict[str, Any]], None] | None
) -> Callable[[list[Any]], Any]:
    implies = version.implies
    check = version.check

    def decode(array: list[Any]) -> object:
        fields = layout.decode(array)
        if implies is not None:
            fields[implies[0]] = implies[1]
        if check is not None:
            check(fields)
        if finish is not None:
            finish(fields)
        return cls(**fields)

    return decode


def _encoder(
    tag: int, layout: Layout, versions: Sequence[Version], defaults: Mapping[str, object]
) -> Callable[[Any], list[object]]:
    """Return an encoder that writes the oldest version that can hold the value."""
    choices = [
        (is_needed, layout.encoder(version.number, tag, version.number))
        for version in reversed(versions)
        for is_needed in _conditions(layout, version, defaults, is_oldest=version is versions[0])
    ]

    def encode(value: object) -> list[object]:
        for is_needed, encode_version in choices:
            if is_needed is None or is_needed(value):
                return encode_version(value)
        raise ValueError(f"no version of tag {tag} can hold this value")

    return encode


def _conditions(
    layout: Layout, version: Version, defaults: Mapping[str, object], *, is_oldest: bool
) -> Iterator[Callable[[Any], bool] | None]:
    """Yield the conditions, each of which selects ``version``. None means always."""
    if version.when is not None:
        yield version.when
    if version.implies is not None:
        name, implied = version.implies
        yield lambda value: getattr(value, name) == implied
    elif is_oldest:
        yield None
    added = [field for field, since in layout.added_in.items() if since == version.number]
    if added and not is_oldest:
        get = attrgetter(*added)
        unset = tuple(defaults[field] for field in added) if added[1:] else defaults[added[0]]
        yield lambda value: get(value) != unset


def decode_versioned(
    decoders: Mapping[tuple[int, int], Callable[[list[Any]], _Value]], data: bytes, noun: str
) -> _Value:
    """Decode ``data`` with the decoder for its tag and version. Raises: PackingError."""
    array = unpack(data)
    try:
        return decoders[array[0], array[1]](array[2:])
    except PackingError:
        raise
    except (ValueError, TypeError, KeyError, IndexError) as error:
        raise PackingError(f"not a valid {noun}: {type(error).__name__}") from error
