"""The parameter types and result shapes that several IAM actions share. Pure.

Wire names are those of the IAM API Reference. In a wire name, ``{}`` stands for a word that differs
between actions, such as ``User``, ``Group`` or ``Role``.
"""

from collections.abc import Callable, Iterable
from datetime import UTC, datetime
from functools import cache
from typing import Annotated, Any, Final, cast

from msgspec import Meta, Struct, defstruct, field, structs

from sos.base.text.validation import text_form

TAGS_MAX: Final = 50
NAME_CHARACTERS: Final = "letters, digits and _+=,.@-"

_UNPRINTABLE: Final = r"\x00-\x08\x0b-\x1f\x7f-\x9f\ud800-\udfff\ufffe\uffff"
_TEXT: Final = text_form(f"[^{_UNPRINTABLE}]*", "text without control characters")
_TAG: Final = text_form(r"[\w .:/=+@-]*", "letters, digits, spaces and _.:/=+@-")
_PATH: Final = text_form("/([A-Za-z0-9_+=,.@-]+/)*", f"a path such as /a/b/, of {NAME_CHARACTERS}")
_AWS_NAME: Final = text_form("[A-Za-z0-9_+=,.@-]+", NAME_CHARACTERS)
# A policy from another cluster uses "unconfirmed:" for names that must match nobody.
_NAME: Final = text_form(
    rf"(?!\s|(?i:arn:|unconfirmed:))[^{_UNPRINTABLE}\t\n/*?]+(?<!\s)",
    "a name without control characters, '/', '*', '?', outer spaces, or 'arn:' or 'unconfirmed:'"
    " at its start",
)

# IAM creates only the names that AWS allows, but it also manages those that MinIO's calls create.
NewName = Annotated[str, _AWS_NAME, Meta(max_length=64)]
NewPolicyName = Annotated[str, _AWS_NAME, Meta(max_length=128)]
Name = Annotated[str, _NAME, Meta(max_length=64)]
PolicyName = Annotated[str, _NAME, Meta(max_length=128)]
Path = Annotated[str, _PATH, Meta(max_length=512)]
Text = Annotated[str, _TEXT, Meta(max_length=1000)]
Word = Annotated[str, text_form("[!-~]+", "ASCII text without spaces"), Meta(max_length=255)]
Arn = Annotated[str, _TEXT, Meta(min_length=1, max_length=1000)]
TagKey = Annotated[str, _TAG, Meta(min_length=1, max_length=128)]

_IRREGULAR_NAMES: Final = {
    "name": "{}Name",
    "new_name": "New{}Name",
    "unique_id": "{}Id",
    "content": "{}",
    "provider_arn": "OpenIDConnectProviderArn",
    "client_id": "ClientID",
    "client_id_list": "ClientIDList",
}


def wire_name(name: str) -> str:
    return _IRREGULAR_NAMES.get(name) or name.title().replace("_", "")


class Shape(Struct, frozen=True, rename=wire_name, omit_defaults=True):
    """The base of arguments and results. A result's field that is None is left out."""


def named[T](shape: type[T], word: str) -> type[T]:
    """Return the variant of ``shape`` that has ``word`` for ``{}`` in its wire names."""
    return cast("type[T]", _variant(cast("Any", shape), word))


@cache
def _variant(shape: type[Shape], word: str) -> type[Struct]:
    fields = []
    for old in structs.fields(shape):
        is_shape = isinstance(old.type, type) and issubclass(old.type, Shape)
        wire = field(default=old.default, name=old.encode_name.format(word))
        fields.append((old.name, named(old.type, word) if is_shape else old.type, wire))
    return defstruct(shape.__name__, fields, bases=(shape,))


def date_of(time_ms: int) -> datetime:
    return datetime.fromtimestamp(time_ms // 1000, UTC)


class Single[T](Shape, frozen=True):
    content: T


def single[T](element: str, content: T) -> Single[T]:
    """Return a result that consists of one element."""
    return named(Single, element)(content)


# --- listings -------------------------------------------------------------------------------------
class Page[T](Shape, frozen=True):
    content: list[T]
    is_truncated: bool
    marker: str | None = None


class Paging(Shape, frozen=True):
    """The two parameters of every listing. The marker is the sort key of the last row read."""

    marker: Text = ""
    max_items: Annotated[int, Meta(ge=1, le=1000)] = 100

    @property
    def limit(self) -> int:
        """The number of rows to read. The extra row shows whether the listing continues."""
        return self.max_items + 1

    def cut[Row](
        self, rows: Iterable[Row], key: Callable[[Row], str]
    ) -> tuple[list[Row], str | None]:
        """Return this page's rows, and the next page's marker if there is one."""
        rest = sorted((row for row in rows if key(row) > self.marker), key=key)
        kept = rest[: self.max_items]
        return kept, key(kept[-1]) if len(rest) > len(kept) else None

    def page[T](self, element: str, rows: Iterable[T], key: Callable[[T], str]) -> Page[T]:
        return page_of(element, *self.cut(rows, key))


def page_of[T](element: str, content: list[T], marker: str | None) -> Page[T]:
    return named(Page, element)(content, marker is not None, marker)


# --- tags -----------------------------------------------------------------------------------------
class Tag(Shape, frozen=True, forbid_unknown_fields=True):
    key: TagKey
    value: Annotated[str, _TAG, Meta(max_length=256)]


Tags = Annotated[tuple[Tag, ...], Meta(max_length=TAGS_MAX)]
TagKeys = Annotated[tuple[TagKey, ...], Meta(max_length=TAGS_MAX)]
