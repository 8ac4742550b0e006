"""The wildcards and variables of policies (IAM User Guide, policy variables). Pure."""

import re
from collections.abc import Container, Mapping
from typing import Final

from sos.base.limits import KEY_BYTES_MAX
from sos.catalog.schema.security.condition_keys import (
    VARIABLE,
    KeyTypes,
    Kind,
    is_multivalued,
    normalize_key,
)
from sos.s3.errors import MalformedPolicy

# Stands for a literal character (IAM User Guide, policy variables: special characters).
ESCAPE: Final = re.compile(r"\$\{([*?$])\}")
# Escaped wildcards are held as lone surrogates, which neither a policy nor a key can contain.
_HIDDEN: Final = {"*": "\ud800", "?": "\ud801", "$": "$"}
WILDCARD: Final = re.compile(r"[*?$\ud800\ud801]")  # or an escaped one


def escape_pattern(text: str) -> str:
    """Return the pattern with escapes that matches exactly ``text``."""
    return re.sub(r"[*?]|\$(?=\{)", r"${\g<0>}", text)


def unescape_pattern(pattern: str) -> str:
    """Replace each escape with its character."""
    return ESCAPE.sub(r"\1", pattern)


def may_match_under(pattern: str, prefix: str) -> bool:
    """False only if ``pattern`` matches no text that starts with ``prefix``."""
    fixed, *rest = WILDCARD.split(pattern, maxsplit=1)
    return fixed.startswith(prefix) or (bool(rest) and prefix.startswith(fixed))


class Pattern:
    """A wildcard pattern, in which ``*`` matches any characters and ``?`` matches one.

    The first and last segments have fixed positions. Only the segments between them are searched
    for, so matching takes O(len(subject) * search_cost) time at worst.
    """

    __slots__ = ("_first", "_last", "_middle", "_prefix", "_star_count", "text")

    def __init__(self, text: str, *, has_escapes: bool = False) -> None:
        self.text = text
        if has_escapes:
            text = ESCAPE.sub(lambda found: _HIDDEN[found[1]], text)
        # Most patterns are a prefix and a final *, and need no segments.
        self._prefix = None
        if text.endswith("*") and text.count("*") == 1 and "?" not in text:
            self._prefix = _reveal(text[:-1])
            return
        first, *others = text.split("*")
        self._star_count = len(others)
        self._first = _Segment(first)
        self._last = _Segment(others.pop() if others else "")
        self._middle = tuple([_Segment(piece) for piece in others if piece])

    def matches(self, subject: str) -> bool:
        """Whether all of ``subject`` matches. Each segment takes its leftmost possible position."""
        if self._prefix is not None:
            return subject.startswith(self._prefix)
        if not self._first.is_at(subject, 0):
            return False
        end = self._first.chars
        if not self._star_count:
            return end == len(subject)
        for piece in self._middle:
            start = piece.find(subject, end)
            if start < 0:
                return False
            end = start + piece.chars
        last = len(subject) - self._last.chars
        return last >= end and self._last.is_at(subject, last)

    def open_prefix(self, context: Mapping[str, str]) -> str | None:
        """Return P if the pattern is the literal text P and a final ``*``."""
        return self._prefix


class _Segment:
    """The part of a pattern between two ``*``."""

    __slots__ = ("_compiled", "_literals", "chars")

    def __init__(self, text: str) -> None:
        self._literals = [_reveal(literal) for literal in text.split("?")]
        self.chars = len(text)
        self._compiled: re.Pattern[str] | None = None

    def is_at(self, subject: str, start: int) -> bool:
        for literal in self._literals:
            if not subject.startswith(literal, start):
                return False
            start += len(literal) + 1
        return True

    def find(self, subject: str, start: int) -> int:
        """Return the index of the first match at or after ``start``, or -1."""
        if len(self._literals) == 1:
            return subject.find(self._literals[0], start)
        if self._compiled is None:  # compiling costs about a thousand matches
            self._compiled = re.compile(".".join(map(re.escape, self._literals)), re.DOTALL)
        found = self._compiled.search(subject, start)
        return -1 if found is None else found.start()


def search_cost(pattern: str) -> int:
    """Return how many passes over its subject a pattern needs at worst."""
    searched = ESCAPE.sub("_", pattern).split("*")[1:-1]
    return sum(len(segment) if "?" in segment else 1 for segment in searched if segment)


class Template:
    """A text with policy variables. Their values and defaults are never wildcards.

    A text matches nothing while one of its variables has neither a value nor a default.
    """

    __slots__ = ("_defaults", "_literals", "keys")

    def __init__(self, text: str, key_types: KeyTypes) -> None:
        """Parse ``text``. Raises: MalformedPolicy."""
        if "${" in VARIABLE.sub("_", ESCAPE.sub("_", text)):
            raise MalformedPolicy(message=f"Invalid policy variable in {text!r}")
        self.keys: list[str] = []
        self._defaults: list[str | None] = []
        pieces = VARIABLE.split(text)
        self._literals = [
            ESCAPE.sub(lambda found: _HIDDEN[found[1]], literal) for literal in pieces[::3]
        ]
        for name, default in zip(pieces[1::3], pieces[2::3], strict=True):
            key = normalize_key(name.strip())
            if key_types(key) not in (Kind.TEXT, Kind.FLAG, Kind.ADDRESS) or is_multivalued(key):
                raise MalformedPolicy(message=f"Unsupported policy variable: {name}")
            self.keys.append(key)
            self._defaults.append(default)
        # Such a segment would need a new regular expression for each request.
        searched = "\0".join(self._literals).split("*")[1:-1]
        if any("?" in segment and "\0" in segment for segment in searched):
            raise MalformedPolicy(
                message=f"A ? and a variable cannot both stand between two * in {text!r}"
            )

    @property
    def text(self) -> str:
        """The pattern with a ``*`` in place of each variable."""
        return "*".join(self._literals)

    def needs_any(self, keys: Container[str]) -> bool:
        """Whether one of ``keys`` is a variable that has no default."""
        variables = zip(self.keys, self._defaults, strict=True)
        return any(key in keys and default is None for key, default in variables)

    def matches(self, subject: str, context: Mapping[str, str]) -> bool:
        """Whether ``subject`` matches the text as a wildcard pattern."""
        filled = self._fill(context, len(subject))
        return filled is not None and Pattern(filled).matches(subject)

    def pattern(self, context: Mapping[str, str]) -> Pattern | None:
        """Return the pattern with its values, if ``context`` has one for each variable."""
        return self.filled(context) if all(key in context for key in self.keys) else None

    def filled(self, context: Mapping[str, str]) -> Pattern | None:
        """Return the pattern for a request with ``context``, or None if it can match no key."""
        filled = self._fill(context, KEY_BYTES_MAX)
        return None if filled is None else Pattern(filled)

    def open_prefix(self, context: Mapping[str, str]) -> str | None:
        """As for a ``Pattern``, if ``context`` has a value for each variable."""
        pattern = self.pattern(context)
        return None if pattern is None else pattern.open_prefix(context)

    def equals(self, subject: str, context: Mapping[str, str]) -> bool:
        filled = self._fill(context, len(subject))
        return filled is not None and _reveal(filled) == subject

    def equals_ignoring_case(self, subject: str, context: Mapping[str, str]) -> bool:
        subject = subject.lower()
        filled = self._fill(context, len(subject))
        return filled is not None and _reveal(filled).lower() == subject

    def _fill(self, context: Mapping[str, str], chars_max: int) -> str | None:
        """Substitute the values. Return None if one is missing, or they are too long to match."""
        filled = self._literals[0]
        for index, key in enumerate(self.keys):
            value = context.get(key, self._defaults[index])
            if value is None or len(value) > chars_max:
                return None
            chars_max -= len(value)
            filled += value.replace("*", _HIDDEN["*"]).replace("?", _HIDDEN["?"])
            filled += self._literals[index + 1]
        return filled


def _reveal(text: str) -> str:
    return text if text.isascii() else text.replace(_HIDDEN["*"], "*").replace(_HIDDEN["?"], "?")
