"""The notation in which ``released.commands`` declares the versions of each command. Pure.

The encoder writes the oldest version that can hold the value. A version that adds no field and has
no condition is only decoded: it occurs in old logs, where it raises the feature level. The decoder
accepts an array that ends at any version marker of the layout, whatever its version number, because
released nodes do.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from operator import attrgetter
from typing import Any, NamedTuple

from msgspec import Struct, structs

from sos.base.packing import pack
from sos.catalog.schema.fields import refuse
from sos.catalog.schema.layout import Computed, Layout, decode_versioned
from sos.shared.since import field_levels


class Version(Struct, frozen=True):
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


class _Wrapper(NamedTuple):
    """A wrapper of one class, for the values whose ``watched`` part differs from ``unset``."""

    watched: Callable[[Any], object]
    unset: object
    encode: Callable[[Any], list[object]]


class Registry[Value]:
    """The encoders, decoders and feature levels of the base forms of tagged values."""

    def __init__(self, noun: str) -> None:
        self._noun = noun
        self.encoders: dict[type, Callable[[Any], list[object]]] = {}
        self.decoders: dict[tuple[int, int], Callable[[list[Any]], Value]] = {}
        self.levels: dict[tuple[int, int], int] = {}
        self.classes: dict[tuple[int, int], tuple[type, ...]] = {}  # What each decoder can return.
        self.fenced: set[type] = set()
        self._bare_encoders: dict[type, Callable[[Any], list[object]]] = {}
        self._wrappers: dict[type, tuple[_Wrapper, ...]] = {}  # The outermost is first.

    def encode(self, value: Value) -> bytes:
        """Return the canonical bytes of ``value``."""
        return pack(self.encoders[type(value)](value))

    def decode(self, data: bytes) -> Value:
        """Return the value in ``data``. Raises: PackingError."""
        return decode_versioned(self.decoders, data, self._noun)

    def declare[Class: type](
        self,
        tag: int,
        *versions: Version,
        fenced: bool,
        layout: str | None = None,
        computed: Mapping[str, Computed] | None = None,
        finish: Callable[[dict[str, Any]], None] | None = None,
        indirect: str = "",
    ) -> Callable[[Class], Class]:
        """Return a decorator that registers a struct under ``tag``.

        ``versions`` are in ascending order. ``finish`` validates or converts the decoded fields in
        place. ``indirect`` names the fields that a wrapper or a computed item stores. Any other
        field that the layout omits needs ``Since``, because the encoder would drop it.

        ``fenced`` says that a bucket's access settings authorize the command, so that it needs a
        fencing token. The commands of the operator and of the leader are not fenced.
        """
        assert versions, "a declaration needs a version and its feature level"

        def register(cls: Class) -> Class:
            parsed = Layout(cls, layout, computed)
            defaults = {field.name: field.default for field in structs.fields(cls)}
            implied = [version.implies[0] for version in versions if version.implies]
            stored = {*parsed.added_in, *implied, *indirect.split(), *field_levels(cls)}
            missing = sorted(defaults.keys() - stored)
            assert not missing, f"{cls.__name__} needs Since on its new fields {missing}"
            assert fenced == ("access_epoch" in defaults), "fenced commands have an access_epoch"
            if fenced:
                self.fenced.add(cls)
            for version in versions:
                self._add_decoder(tag, version, (cls,), _decoder(cls, parsed, version, finish))
            self.encoders[cls] = _encoder(tag, parsed, versions, defaults)
            self._bare_encoders[cls] = self.encoders[cls]
            return cls

        return register

    def declare_wrapper(
        self,
        tag: int,
        version: Version,
        classes: tuple[type, ...],
        *,
        field: str | Mapping[type, str] = "",
        unset: object = None,
        split: Callable[[Any], tuple[Any, ...]],
        join: Callable[..., Value],
    ) -> None:
        """Register ``[tag, version, bytes of another value, items...]`` for ``classes``.

        A value is wrapped if ``version.when`` holds, or if ``field`` differs from ``unset``. The
        field has a dotted name, which may depend on the class. ``split`` returns the inner value
        followed by the items, and ``join`` is its inverse. A later wrapper encloses an earlier one.
        """
        assert (version.when is None) == bool(field), "a wrapper needs a field or a condition"

        def encode(encode_inner: Callable[[Any], list[object]], value: object) -> list[object]:
            inner, *rest = split(value)
            return [tag, version.number, pack(encode_inner(inner)), *rest]

        def decode(array: list[Any]) -> Value:
            data, *rest = array
            inner = self.decode(data)
            if not isinstance(inner, classes):
                raise refuse(f"wrapped {self._noun}")
            return join(inner, *rest)

        self._add_decoder(tag, version, classes, decode)
        for cls in classes:
            wrap = partial(encode, self.encoders[cls])
            if version.when is None:
                name = field if isinstance(field, str) else field[cls]
                wrapper = _Wrapper(attrgetter(name), unset, wrap)
            else:
                wrapper = _Wrapper(version.when, False, wrap)
            wrappers = (wrapper, *self._wrappers.get(cls, ()))
            self._wrappers[cls] = wrappers
            self.encoders[cls] = partial(_encode_outermost, wrappers, self._bare_encoders[cls])

    def _add_decoder(
        self,
        tag: int,
        version: Version,
        classes: tuple[type, ...],
        decode: Callable[[list[Any]], Value],
    ) -> None:
        assert (tag, version.number) not in self.decoders, f"tag {tag} is already in use"
        assert max(tag, version.number) < 128, "the tag and the version must each pack to one byte"
        self.decoders[tag, version.number] = decode
        self.levels[tag, version.number] = version.level
        self.classes[tag, version.number] = classes


def _encode_outermost(
    wrappers: Sequence[_Wrapper], encode_bare: Callable[[Any], list[object]], value: object
) -> list[object]:
    """Encode ``value`` with the first wrapper that it needs, if there is one."""
    for watched, unset, encode in wrappers:
        if watched(value) != unset:
            return encode(value)
    return encode_bare(value)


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
