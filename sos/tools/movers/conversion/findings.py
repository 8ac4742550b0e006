"""What a conversion does with each file, setting and identity."""

import json
import sqlite3
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from enum import StrEnum
from itertools import filterfalse
from typing import NamedTuple

from sos.base.errors import SosError
from sos.tools.movers.importer.report import Kind, Problem, Report


class Fate(StrEnum):
    """The values appear in the output of `sos minio plan`, as do those of ``Subject``."""

    CARRIED = "carried"
    CHANGED = "changed"
    IGNORED = "ignored"  # MinIO does not serve it, and SOS leaves it alone.
    LOST = "lost"


class Subject(StrEnum):
    DATA = "data"
    SETTING = "setting"
    IDENTITY = "identity"
    FILE = "file"


class Finding(NamedTuple):
    fate: Fate
    subject: Subject
    name: str  # Empty if the message has the name.
    message: str
    problem: Problem | None = None  # Set for a loss that the user must accept.

    def describe(self) -> str:
        label = "not MinIO's" if self.fate is Fate.IGNORED else f"{self.fate} {self.subject}"
        return f"[{label}] {self.name}{': ' if self.name else ''}{self.message}"


class Findings:
    """An ordered set of findings in a temporary file. Raises: sqlite3.Error."""

    def __init__(self) -> None:
        self.counts: Counter[Fate] = Counter()
        self.to_accept: Counter[Subject] = Counter()
        self._database = sqlite3.connect("")
        self._database.execute("CREATE TABLE findings (identity UNIQUE, fate, fields)")

    def close(self) -> None:
        self._database.close()

    def add(self, finding: Finding) -> None:
        fate, subject, name, message, problem = finding
        # The survey and the copy describe the loss of one version in different words. The message
        # is left out of such a finding's identity, so that the loss is listed once.
        is_version = problem and problem.key is not None and problem.kind is not Kind.ATTRIBUTE
        identity = json.dumps([fate, name, "" if is_version else message])
        row = identity, fate.value, json.dumps(finding[1:])
        if self._database.execute("INSERT OR IGNORE INTO findings VALUES (?, ?, ?)", row).rowcount:
            self.counts[fate] += 1
            self.to_accept[subject] += problem is not None

    def add_problem(self, problem: Problem) -> None:
        self.add(Finding(Fate.LOST, _subject(problem), problem.place, problem.message, problem))

    def add_changes(self, report: Report) -> None:
        """Add the notes and the differences of an import, except its losses."""
        for note in report.notes:
            self.add(Finding(Fate.CHANGED, Subject.SETTING, "", note))
        for difference in filterfalse(report.is_loss, report.differences):
            consequence = difference.consequence.value.replace("_", " ")
            name = f"{difference.bucket}, {difference.aspect} ({consequence})"
            self.add(Finding(Fate.CHANGED, Subject.SETTING, name, difference.message))

    def of(self, fate: Fate) -> Iterator[Finding]:
        query = "SELECT fields FROM findings WHERE fate = ? ORDER BY rowid"
        for (fields,) in self._database.execute(query, (fate.value,)):
            subject, name, message, stored = json.loads(fields)
            problem = stored and Problem(Kind(stored[0]), *stored[1:])
            yield Finding(fate, Subject(subject), name, message, problem)


@contextmanager
def temporary_files() -> Iterator[None]:
    """Explain a failure of the databases that hold the findings and the listings."""
    try:
        yield
    except sqlite3.OperationalError as error:
        message = f"cannot write a temporary file ({error}): set TMPDIR to a folder with free space"
        raise SosError(message) from error


def _subject(problem: Problem) -> Subject:
    if problem.kind is Kind.IDENTITY:
        return Subject.IDENTITY
    if problem.key is None and problem.kind in (Kind.SETTING, Kind.ACL, Kind.CONFLICT):
        return Subject.SETTING
    return Subject.DATA
