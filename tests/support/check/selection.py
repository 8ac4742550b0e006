"""Describes sets of test cases without collecting them."""

import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).resolve().parents[3]
EVERY_CASE: Final = "*"


@dataclass(frozen=True, slots=True)
class Selection:
    """The cases of one file that match a pattern of ``included`` and none of ``excluded``.

    A pattern is the name of a test function, or of a case with its parameters. Its only wildcard
    is ``*``.
    """

    file: str
    included: Sequence[str] = (EVERY_CASE,)
    excluded: Sequence[str] = ()
    # A name that a person wrote must match a case. A name from the recorded times may be outdated.
    must_match: bool = False

    @property
    def layer(self) -> str:
        return self.file.split("/")[1]

    @property
    def is_whole_file(self) -> bool:
        return EVERY_CASE in self.included and not self.excluded

    def contains(self, case: str) -> bool:
        is_included = any(matches(pattern, case) for pattern in self.included)
        return is_included and not any(matches(pattern, case) for pattern in self.excluded)


def matches(pattern: str, case: str) -> bool:
    return _compile(pattern).fullmatch(case) is not None


@cache
def _compile(pattern: str) -> re.Pattern[str]:
    return re.compile(".*".join(map(re.escape, pattern.split("*"))) + r"(?:\[.*|::.*)?")


def select(names: Iterable[str]) -> list[Selection]:
    """Turn names of the form FOLDER, FILE or FILE::PATTERN into one selection for each file.

    Paths are relative to the repository. Raises ValueError for a path without tests.
    """
    patterns: dict[str, list[str]] = {}
    for name in names:
        location, _, pattern = name.partition("::")
        path = (ROOT / location).resolve()
        if not path.is_relative_to(ROOT / "tests"):
            raise ValueError(f"{location} is not below tests/")
        found = sorted(path.rglob("test_*.py")) if path.is_dir() and not pattern else [path]
        if not found or not (found[0].is_file() and found[0].match("test_*.py")):
            raise ValueError(f"{location} is neither a test file nor a folder of test files")
        for file in found:
            patterns.setdefault(file.relative_to(ROOT).as_posix(), []).append(pattern or EVERY_CASE)
    return [Selection(file, tuple(each), must_match=True) for file, each in patterns.items()]
