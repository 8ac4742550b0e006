"""Derives the base form of a value, a msgpack array, from the annotations of its class. Pure.

The annotation of each field selects its ``Codec``. The array holds the fields in the order of the
class, except those with ``Since``, which ``later_fields`` encodes.

The forms in ``released`` can differ from that order. They give a string of these tokens:

    name      A field of the class, or an entry of ``computed``.
    v2:       The following fields were added in version 2. The array may end here.
    [a b]     A nested array. An array has at most one.
    ...       Surplus items are ignored.
    *name     Surplus items are passed to ``finish`` as ``name``.
"""

import re
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from enum import Enum
from functools import cached_property, partial
from operator import attrgetter
from types import NoneType
from typing import Annotated, Any, Final, get_args, get_origin

from msgspec import Struct

from sos.base.packing import PackingError, unpack
from sos.catalog.schema.fields import Codec, items, number, refuse
from sos.catalog.schema.released.appended import APPENDED
from sos.catalog.schema.released.values import CODECS
from sos.shared.since import field_defaults, field_levels, field_types, is_record_type

_Getter = Callable[[Any], object]

_TOKEN: Final = re.compile(r"[\[\]]|[^\s\[\]]+")
_NESTED: Final = "["


class Computed(Struct, frozen=True):
    """An array item that is not a plain field. ``encode`` takes the version and the whole value."""

    decode: Callable[[Any], Any]
    encode: Callable[[int, Any], object]


def base_codec(annotation: Any) -> Codec:  # noqa: ANN401 - any type expression
    """Return the codec of a type's base form. Raises: TypeError if the type has none.

    The codec omits later fields. A value that is packed on its own needs ``document_codec``.
    """
    if annotation in CODECS:
        return CODECS[annotation]
    origin = get_origin(annotation)
    arguments = get_args(annotation)
    if origin is Annotated:
        codecs = [marker for marker in arguments if isinstance(marker, Codec)]
        return codecs[0] if codecs else base_codec(arguments[0])
    if origin is tuple:
        if arguments[-1] is Ellipsis:
            return _sequence(base_codec(arguments[0]))
        return _fixed_tuple([base_codec(argument) for argument in arguments])
    if len(arguments) == 2 and arguments[1] is NoneType:
        return _optional(base_codec(arguments[0]))
    if isinstance(annotation, type) and issubclass(annotation, Enum):
        return Codec(lambda item: annotation(number(item)), attrgetter("value"))
    if is_record_type(annotation):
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
        pairs = zip(codecs, items(item), strict=True)
        return tuple([codec.decode(part) for codec, part in pairs])

    def encode(field: Sequence[object]) -> list[object]:
        pairs = zip(codecs, field, strict=True)
        return [part if codec.encode is None else codec.encode(part) for codec, part in pairs]

    return Codec(decode, encode if any(codec.encode for codec in codecs) else None)


class Layout:
    """The items of one array, in all versions. The module docstring describes ``text``."""

    def __init__(
        self,
        cls: Any,  # noqa: ANN401 - a struct or a named tuple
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
        self._cls = cls
        types = field_types(cls)
        later = field_levels(cls)
        names = [name for name in types if name not in later]
        for version, first_name in enumerate(APPENDED.get(cls.__name__, ()), 2):
            names.insert(names.index(first_name), f"v{version}:")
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
                self._add_field(token, base_codec(types[token]), since)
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
        newest_first = [
            (name, field_defaults(self._cls)[name], encoder_of(version))
            for name, version in reversed(self.added_in.items())
            if version > 1
        ]

        def encode(value: object) -> list[object]:
            for name, default, encoder in newest_first:
                if getattr(value, name) != default:
                    return encoder(value)
            return oldest(value)

        return encode if newest_first else oldest

    def lengths(self) -> list[int]:
        """Return the number of items in each version, oldest first."""
        return sorted(self._lengths)

    @cached_property
    def decode(self) -> Callable[[Sequence[Any]], dict[str, Any]]:
        """The function that validates an unpacked array and returns its fields by name.

        It raises ValueError (which includes PackingError), TypeError or LookupError. Its source is
        generated on first use, so that it needs no loop. Each valid length gets a branch:

            if len(array) == 2:
                return {"bucket": decode_0(array[0]), "key": decode_1(array[1])}
        """
        namespace: dict[str, Any] = {"refuse": refuse}
        entries = []
        for index, (name, decode_item) in enumerate(self._decoders):
            namespace[f"decode_{index}"] = decode_item
            label = "**" if name == _NESTED else f"{name!r}: "
            entries.append(f"{label}decode_{index}(array[{index}])")
        branches = {f"== {length}": entries[:length] for length in self.lengths()}
        if self._surplus is not None:
            surplus = [f"{self._surplus!r}: array[{len(entries)}:]"] if self._surplus else []
            branches[f"> {len(entries)}"] = entries + surplus
        lines = ["def decode(array):"]
        for test, fields in branches.items():
            lines += [f"    if len(array) {test}:", f"        return {{{', '.join(fields)}}}"]
        lines.append("    raise refuse('number of fields')")
        code = compile("\n".join(lines), f"<layout of {self._cls.__name__}>", "exec")
        exec(code, namespace)  # noqa: S102 - the source contains only the names of fields
        decode: Callable[[Sequence[Any]], dict[str, Any]] = namespace["decode"]
        return decode


def decode_versioned[Decoded](
    decoders: Mapping[tuple[int, int], Callable[[list[Any]], Decoded]], data: bytes, noun: str
) -> Decoded:
    """Decode ``data`` with the decoder for its tag and version. Raises: PackingError."""
    array = unpack(data)
    try:
        return decoders[array[0], array[1]](array[2:])
    except PackingError:
        raise
    except (ValueError, TypeError, KeyError, IndexError) as error:
        raise PackingError(f"not a valid {noun}: {type(error).__name__}") from error
