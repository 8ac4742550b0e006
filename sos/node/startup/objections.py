"""Collects what a start refuses or warns about, so that one run can report all of it."""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager

from msgspec import Struct

from sos.base.errors import EXIT_USAGE, ConfigProblems, FatalStop, StartRefused


class Objections(Struct, kw_only=True):
    """The refusals and warnings of a start. Each list is in order and has no duplicates."""

    refusals: list[str] = []
    waits: list[str] = []  # The node would run, but not serve.
    warnings: list[str] = []
    ignored: list[str] = []  # The warnings about a setting without effect.
    exit_code: int = EXIT_USAGE  # The exit code of the first refusal.

    @contextmanager
    def noting(self) -> Iterator[None]:
        """End the block at a refusal, and record it instead of raising it."""
        try:
            yield
        except (StartRefused, FatalStop) as error:
            texts = error.problems if isinstance(error, ConfigProblems) else [str(error)]
            self.add(Objections(refusals=list(texts), exit_code=error.exit_code))

    def add(self, other: Objections) -> None:
        """Append the lists of ``other``, and take its exit code unless a refusal came earlier.

        The texts in ``other.ignored`` are also added to ``warnings``.
        """
        if not self.refusals:
            self.exit_code = other.exit_code
        self.refusals = _distinct(self.refusals, other.refusals)
        self.waits = _distinct(self.waits, other.waits)
        self.warnings = _distinct(self.warnings, other.warnings, other.ignored)
        self.ignored = _distinct(self.ignored, other.ignored)


def _distinct(*lists: Iterable[str]) -> list[str]:
    return list(dict.fromkeys(text for texts in lists for text in texts))
