"""The outcome of an import: counts for each bucket, and everything that was not carried over."""

import json
import tempfile
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from enum import StrEnum
from typing import Final, NamedTuple

from msgspec import Struct

from sos.base.errors import SosError
from sos.base.text.units import format_count
from sos.catalog.schema.buckets.bucket_aspects import Aspect
from sos.shared.differences import Consequence, ProtectionDifference
from sos.tools.movers.importer.objects.pairs import Pair

# A conversion reports a lost setting before SOS serves, so the remedy must not assume that it does.
SETTING_REMEDY: Final = "change it at the source, or set an equivalent once SOS serves"
_EXAMPLES_MAX: Final = 3


class Kind(StrEnum):
    """Why something was not carried over. The value appears in the report."""

    BUCKET = "bucket"
    LISTING = "listing"
    SETTING = "setting"
    UNREADABLE = "unreadable"
    REFUSED = "refused"
    CONFLICT = "conflict"
    ORDER = "order"
    ATTRIBUTE = "attribute"
    ACL = "acl"
    MISSING = "missing"
    DIFFERENT = "different"
    EXTRA = "extra"
    IDENTITY = "identity"  # Such a problem has an empty bucket name.


class Problem(NamedTuple):
    """Something that was not carried over. ``version_id`` is the source's id."""

    kind: Kind
    bucket: str
    key: str | None
    version_id: str | None
    message: str

    @property
    def place(self) -> str:
        """Name the bucket, key and version, as far as the problem has them."""
        key = "" if self.key is None else f" {self.key!r}"
        version = "" if self.version_id in (None, "null") else f" version {self.version_id}"
        return self.bucket + key + version


class Counts(Struct, kw_only=True):
    """What happened to the versions of one bucket, or would happen in a dry run."""

    copied: int = 0  # Includes delete markers.
    copied_bytes: int = 0
    delete_markers: int = 0
    unchanged: int = 0
    updated: int = 0  # Versions whose tags or lock changed.
    deleted: int = 0
    deletions_not_applied: int = 0
    verified_by_size_only: int = 0
    verified_by_second_read: int = 0


class ComparisonCounts(Struct, kw_only=True):
    """The result of comparing one bucket."""

    source_versions: int = 0  # The sum of the next five counts.
    equal: int = 0
    missing: int = 0
    different: int = 0
    unreadable: int = 0
    changed_during_run: int = 0
    target_versions: int = 0
    only_in_target: int = 0
    compared_bytes: int = 0


class IdentityCounts(Struct, kw_only=True):
    """What happened to MinIO's entries of one kind, or would happen in a dry run."""

    created: int = 0
    unchanged: int = 0
    left_out: int = 0

    def count(self, *, is_new: bool) -> None:
        if is_new:
            self.created += 1
        else:
            self.unchanged += 1


class Sample:
    """Counts the cases that one note is about, and keeps the first keys as examples."""

    def __init__(self, keys: Iterable[str] = ()) -> None:
        self.count = 0
        self._keys: list[str] = []
        for key in keys:
            self.add(key)

    def add(self, key: str) -> None:
        self.count += 1
        if len(self._keys) < _EXAMPLES_MAX and key not in self._keys:
            self._keys.append(key)

    def describe(self, noun: str) -> str:
        more = ", ..." if self.count > len(self._keys) else ""
        return f"{format_count(self.count, noun)} ({', '.join(map(repr, self._keys))}{more})"


class Report:
    """Collects counts, notes and problems. Problems go to a temporary file, to bound memory."""

    def __init__(self, on_equal: Callable[[str, Pair], None] = lambda *_: None) -> None:
        """``on_equal`` gets the bucket and each pair in which a comparison finds no difference."""
        self.on_equal = on_equal
        self.carried_identities: list[tuple[str, str]] = []  # Each has a noun and a name.
        self.buckets: dict[str, Counts] = {}
        self.comparisons: dict[str, ComparisonCounts] = {}  # Only those that finished.
        self.identities: defaultdict[str, IdentityCounts] = defaultdict(IdentityCounts)
        self.notes: list[str] = []
        self.differences: dict[ProtectionDifference, None] = {}  # An ordered set.
        # Each has a bucket, an aspect, and a difference's message or "" for the whole setting.
        self.lost_settings: set[tuple[str, str, str]] = set()
        self.problem_count = 0
        self.has_saved_map = False
        self.is_unfinished = False  # More may be missing than the problems name.
        self._file = tempfile.TemporaryFile("w+", encoding="ascii")  # noqa: SIM115 - see close()

    def close(self) -> None:
        self._file.close()

    def add(self, problem: Problem) -> None:
        self._file.write(json.dumps(problem) + "\n")
        self.problem_count += 1
        self.is_unfinished |= problem.kind is Kind.LISTING

    def problems(self) -> Iterator[Problem]:
        """Yield the problems in the order in which they were found. Call this after the import."""
        self._file.seek(0)
        for line in self._file:
            kind, *fields = json.loads(line)
            yield Problem(Kind(kind), *fields)

    def is_loss(self, difference: ProtectionDifference) -> bool:
        """Whether a problem already reports this difference as a lost setting."""
        return any(
            (difference.bucket, difference.aspect, part) in self.lost_settings
            for part in ("", difference.message)
        )

    def check_finished(self, work: str) -> None:
        """Raise SosError with the causes if the import has stopped early."""
        if self.is_unfinished:
            general = (
                found
                for found in self.problems()
                if found.key is None or found.kind is Kind.LISTING
            )
            causes = "; ".join(f"{found.place} {found.message}".strip() for found in general)
            raise SosError(f"{work} is unfinished: {causes}. Remove the cause, and try again")


class BucketReport:
    """The part of a report that is about one bucket."""

    def __init__(self, report: Report, bucket: str) -> None:
        self._report = report
        self._bucket = bucket
        self._reported: set[str] = set()
        self.counts = report.buckets.setdefault(bucket, Counts())

    def problem(
        self, kind: Kind, message: str, key: str | None = None, version_id: str | None = None
    ) -> None:
        self._report.add(Problem(kind, self._bucket, key, version_id, message))

    def lost_setting(self, aspect: str, message: str, *, part: str = "") -> None:
        """Report a setting that was not stored, or the ``part`` that one difference describes."""
        self.problem(Kind.SETTING, message)
        self._report.lost_settings.add((self._bucket, aspect, part))

    def refused_setting(self, aspect: Aspect, cause: str) -> None:
        """Report a document that SOS does not accept."""
        message = f"no part of the {aspect.selector} configuration was stored"
        self.lost_setting(aspect.name, f"{message}: {cause.removesuffix('.')}; {SETTING_REMEDY}")

    def problem_once(self, kind: Kind, message: str) -> None:
        """Report a problem that many objects of the bucket share."""
        if message not in self._reported:
            self._reported.add(message)
            self.problem(kind, message)

    def differs(self, aspect: str, consequence: Consequence, message: str) -> None:
        """Report a difference in protection once. It fails the command only under --strict."""
        difference = ProtectionDifference(
            bucket=self._bucket, aspect=aspect, consequence=consequence, message=message
        )
        self._report.differences[difference] = None

    def equal(self, pair: Pair) -> None:
        self._report.on_equal(self._bucket, pair)

    def compared(self, counts: ComparisonCounts) -> None:
        self._report.comparisons[self._bucket] = counts

    def note(self, text: str) -> None:
        """Add information that is no failure."""
        self._report.notes.append(f"{self._bucket}: {text}")
