"""Constraints on text whose errors describe the expected form in words. Pure."""

from typing import Final

from msgspec import Meta

_FORMS: Final[dict[str, str]] = {}  # How msgspec's errors name each pattern, and its description.


def text_form(pattern: str, form: str, *, description: str | None = None) -> Meta:
    """Require that all of a text matches ``pattern``, which ``form`` says in words."""
    pattern = rf"\A{pattern}\Z"
    _FORMS[f"`str` matching regex {pattern!r}"] = form
    return Meta(pattern=pattern, description=description)


def in_words(error: Exception) -> str:
    """Return the message of an error, with words in place of a pattern."""
    text = str(error)
    for pattern, form in _FORMS.items():
        text = text.replace(pattern, form)
    return text


def readable(error: Exception) -> str:
    """Like ``in_words``, but with the field first."""
    problem, _, name = in_words(error).partition(" - at `$.")
    return f"{name.rstrip('`')}: {problem}" if name else problem
