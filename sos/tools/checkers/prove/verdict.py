"""Turns the histories of cells into one verdict per property, claiming only what was observed."""

from collections import Counter
from collections.abc import Iterable
from copy import replace
from enum import Enum

from msgspec import Struct, field

from sos.tools.checkers.prove.history import NONE, WRITES, Kind, Op, groups
from sos.tools.checkers.prove.linearizability import Undecided, find_culprit
from sos.tools.checkers.prove.minimize import Violation, shortest
from sos.tools.checkers.prove.model import REFUSALS
from sos.tools.checkers.prove.properties import (
    BY_ETAG,
    EXTRAS,
    NEEDS,
    PROPERTY_TEXTS,
    Property,
    breaks_more,
    breaks_only_extras,
    decisions,
    find_broken,
    find_plain,
    is_plain,
    property_of,
)
from sos.tools.checkers.prove.recording import Cell
from sos.tools.checkers.prove.s3 import OutcomeKind
from sos.tools.checkers.prove.total_order import finds_order
from sos.tools.checkers.prove.workload import Tally

# A property needs at least this many checked responses to count as held.
ANSWERS_MIN = 10
# This many violating groups are analyzed. After that, a group is analyzed only if the violations
# found so far do not explain it.
_SUSPECTS_MAX = 20
_ANALYZED_MAX = 60  # the overall limit, because each analysis may take seconds
_TRIES_MAX = 20_000  # bounds each check of whether refused writes explain a violation
_ORDERS_MAX = 200_000  # bounds the depth-first search after the full search gave up
_MIXED_MAX = 3  # groups to analyze that violate only the same extras
# The requests that each property depends on, with their kind of condition.
_REQUIRED_REQUESTS: dict[Property, tuple[tuple[Kind, str], ...]] = {
    Property.KEPT: ((Kind.PUT, ""), (Kind.GET, "")),
    Property.DELETED: ((Kind.DELETE, ""), (Kind.GET, "")),
    Property.GET: ((Kind.GET, ""),),
    Property.HEAD: ((Kind.HEAD, ""),),
    Property.ETAG: ((Kind.PUT, ""), (Kind.GET, "")),
    Property.CREATE: ((Kind.CONDITIONAL_PUT, NONE),),
    Property.SWAP: ((Kind.CONDITIONAL_PUT, "etag"),),
    Property.CONDITIONAL_DELETE: ((Kind.CONDITIONAL_DELETE, "etag"),),
    Property.COPY: ((Kind.COPY, ""),),
    Property.COPY_AT_ONCE: ((Kind.COPY, ""),),
    Property.MULTIPART: ((Kind.COMPLETE, ""), (Kind.PART, "")),
    Property.MULTIPART_AT_ONCE: ((Kind.COMPLETE, ""), (Kind.PART, "")),
    Property.LIST: ((Kind.LIST, ""),),
    Property.LIST_AT_ONCE: ((Kind.LIST, ""),),
}
# The properties whose requests S3 may refuse because of the state.
_REFUSABLE = (
    Property.CREATE, Property.SWAP, Property.CONDITIONAL_DELETE, Property.COPY, Property.MULTIPART,
)  # fmt: skip
# Every store must support these, so they are never reported as unsupported.
_INDISPENSABLE = frozenset({Property.KEPT, Property.DELETED, Property.GET, Property.ETAG})
# Refusals and 404s alone are too little evidence for these.
_MUST_SUCCEED = frozenset(_REQUIRED_REQUESTS) - {Property.DELETED, Property.ETAG}


class Verdict(Enum):
    HELD = "held"
    VIOLATED = "violated"
    UNSUPPORTED = "unsupported"
    INCONCLUSIVE = "inconclusive"


class Finding(Struct, frozen=True, kw_only=True):
    """The evidence against a property.

    ``note`` is set if the culprit's response is wrong on its own. ``history`` is the group in which
    the violation was found.
    """

    violation: Violation
    note: str = ""
    history: list[Op] | None = None


class PropertyResult(Struct, frozen=True, kw_only=True):
    """The verdict on one property.

    ``answers`` counts the checked responses, and ``times`` the histories that violate the property.
    """

    property: Property
    verdict: Verdict
    answers: int
    reason: str = ""
    times: int = 0
    finding: Finding | None = None


class HistoryChecker(Struct):
    """Checks finished cells. Call ``take`` and ``rule`` in a thread: they may take seconds."""

    answers: Counter[Property] = field(default_factory=Counter)  # responses that are evidence
    successes: Counter[Property] = field(default_factory=Counter)  # those without a refusal or 404
    # By endpoint: the GETs that could be checked, and the acknowledged PUTs.
    heard: Counter[tuple[str, Kind]] = field(default_factory=Counter)
    keys: int = 0
    operations: int = 0
    undecided: int = 0
    unread: set[tuple[Property, str]] = set()  # keys without a final read
    joined: int = 0  # uploads with several parts whose object was read
    unexplained: int = 0  # groups that are not linearizable
    unexamined: int = 0  # such groups that showed a new violation, but were not analyzed
    _undecided_properties: set[Property] = set()  # properties with an undecided group
    _direct: list[tuple[Property, Finding]] = []
    _suspects: list[list[Op]] = []
    _mixed: list[list[Op]] = []  # groups that violate only extras
    _found: list[tuple[Property, Finding]] = []

    def take(self, cell: Cell) -> None:
        """Check the history of ``cell``."""
        self.keys += len(cell.keys)
        self.operations += len(cell.ops)
        self.heard.update(
            (op.node, Kind.PUT) for op in cell.ops if op.kind is Kind.PUT and op.answer == "ok"
        )
        self._take_flaws(cell)
        self.answers[Property.ETAG] += sum(1 for _ in cell.comparable_labels())
        self.unread.update((_written(op), op.key) for op in cell.unread())
        for group in groups(cell.history()):
            is_explained = _is_explained(group)
            if not is_explained and any(op.is_doubtful for op in group):
                group = [op for op in group if not op.is_doubtful]
                is_explained = _is_explained(group)
            if is_explained:
                self._count(group, set(Property))
            elif is_explained is None:
                self._take_undecided(group)
            else:
                self._take_broken(group, cell)

    def broken(self) -> set[Property]:
        """Return the properties that are known to be violated so far."""
        found = {prop for prop, _ in self._direct} | self._certainly_broken()
        return found - BY_ETAG if Property.ETAG in found else found

    def rule(self, tally: Tally) -> list[PropertyResult]:
        """Return the verdict on each property."""
        known_broken = self._certainly_broken()
        if known_broken:
            # Analyze again: a correct response may have been blamed before these were known.
            self._found.clear()
            for group in (*self._suspects, *self._mixed):
                self._analyze(group, known_broken)
        return [self._rule_on(prop, tally) for prop in Property]

    def _take_broken(self, group: list[Op], cell: Cell) -> None:
        """Record a group that is not linearizable."""
        self.unexplained += 1
        try:
            is_mixed = breaks_only_extras(group)
        except Undecided:
            is_mixed = False
        if not is_mixed and self._blame_refused_write(group, cell):
            return
        if is_mixed:
            alike = [
                earlier
                for earlier in self._mixed
                if _multi_register_kinds(earlier) == _multi_register_kinds(group)
            ]
            is_below_limit = len(alike) < _MIXED_MAX
        else:
            is_below_limit = len(self._suspects) < _SUSPECTS_MAX
        if is_below_limit or self._is_new_violation(group):
            (self._mixed if is_mixed else self._suspects).append(group)
            self._count(group, self._analyze(group, self._certainly_broken()))
        elif is_mixed:
            self._count(group, set(Property) - EXTRAS)

    def _take_undecided(self, group: list[Op]) -> None:
        """Record an undecided group. No property that it could violate may be reported as held."""
        self.undecided += 1
        self._undecided_properties.update(
            {prop for _, decided in decisions(group) for prop in decided}
        )
        if any(op.is_final_read for op in group):  # a lost write looks like a deleted one
            self._undecided_properties.update({Property.KEPT, Property.DELETED})

    def _is_new_violation(self, group: list[Op]) -> bool:
        """Whether ``group`` shows a new violation, and the analysis budget is not used up."""
        try:
            if not breaks_more(group, frozenset(prop for prop, _ in self._found)):
                return False
        except Undecided:
            self._take_undecided(group)
            return False
        has_time = len(self._suspects) + len(self._mixed) < _ANALYZED_MAX
        self.unexamined += not has_time
        return has_time

    def _count(self, group: list[Op], trusted: set[Property]) -> None:
        """Count a group's evidence. A group without a successful write or a read has none."""
        if not any(op.kind in WRITES and op.value and op.answer == "ok" for op in group):
            return
        for op, decided in decisions(group):
            self.answers.update(decided & trusted)
            if op.kind is Kind.GET:
                self.heard[op.node, Kind.GET] += bool(decided & trusted)
            if Property.MULTIPART in decided & trusted and len(op.parts) > 1:
                self.joined += 1
            if op.listed or (op.answer is not None and op.answer not in REFUSALS):
                self.successes.update(decided & trusted)

    def _analyze(self, group: list[Op], known_broken: frozenset[Property]) -> set[Property]:
        """Record the properties that ``group`` violates, and return those that it supports."""
        broken, trusted = find_broken(group, known_broken)
        checkable = {prop for prop in Property if NEEDS.get(prop) not in known_broken}
        if not broken and not trusted >= checkable:
            found = shortest(group)  # too complex to attribute more precisely
            broken = {} if found is None else {property_of(found.culprit): found}
        self._found += [
            (prop, Finding(violation=violation, history=group))
            for prop, violation in broken.items()
        ]
        return trusted if Property.KEPT in trusted else set()

    def _certainly_broken(self) -> frozenset[Property]:
        """Return the properties whose violation is certain."""
        return frozenset(prop for prop, found in self._found if is_plain(prop, found.violation))

    def _simplify(self, prop: Property, finding: Finding) -> Finding:
        """Simplify a finding. This may take seconds, so only the reported finding is simplified."""
        if finding.history is None:
            return finding
        plain = find_plain(finding.history, prop)
        if plain is None:
            return finding
        return min(Finding(violation=plain), finding, key=lambda found: _effort(prop, found))

    def _take_flaws(self, cell: Cell) -> None:
        """Record the responses that are wrong in every order of operations."""
        by_value = {op.value: op for op in cell.ops if op.kind in WRITES and op.value}
        for flaw in (*cell.flaws, *cell.wrong_labels()):
            if not flaw.is_lost:
                named = [by_value[word] for word in flaw.text.split(" ") if word in by_value]
                own = (
                    Property.ETAG
                    if flaw.is_label
                    else property_of(replace(flaw.op, is_final_read=False))
                )
                violation = Violation(ops=(*named, flaw.op), culprit=flaw.op, right=())
                self._direct.append((own, Finding(violation=violation, note=flaw.text)))
                continue
            writer = by_value.get(flaw.op.answer or "")
            is_upload = writer is not None and writer.kind in (Kind.COMPLETE, Kind.PART)
            own = Property.MULTIPART if is_upload else property_of(flaw.op)
            ops = (flaw.op,) if writer is None else (writer, flaw.op)
            right = () if writer is None else (f"all of {writer.value}",)
            violation = Violation(ops=ops, culprit=flaw.op, right=right)
            self._direct.append((own, Finding(violation=violation, note=flaw.text)))
        for write, read in cell.lost_with_bucket():
            violation = Violation(ops=(write, read), culprit=read, right=(write.value,))
            finding = Finding(violation=violation, note="404 (no such bucket)")
            self._direct.append((Property.KEPT, finding))
        for copy, read in cell.lost_copies():
            old = [by_value[read.answer]] if read.answer in by_value else []
            violation = Violation(ops=(*old, copy, read), culprit=read, right=())
            self._direct.append((Property.KEPT, Finding(violation=violation)))
        for write, read in cell.refused_but_seen():
            violation = Violation(ops=(write, read), culprit=read, right=())
            note = f"shows {write.value}, which was rejected"
            self._direct.append((Property.REFUSED, Finding(violation=violation, note=note)))

    def _blame_refused_write(self, group: list[Op], cell: Cell) -> bool:
        """If applying refused writes makes ``group`` linearizable, record that and return True."""
        refused = {op.id: op for op in cell.refused()}
        ids = {op.id for op in group}
        whole = next(
            candidate for candidate in groups([*cell.history(), *refused.values()])
            if any(op.id in ids for op in candidate)
        )  # fmt: skip
        suspects = [op for op in whole if op.id in refused]
        certain = [op for op in whole if op.id not in refused]
        try:
            if not suspects or find_culprit(whole, expansions_max=_TRIES_MAX) is not None:
                return False
            found = shortest(certain)
            assert found is not None
            explaining = (
                op for op in reversed(suspects)
                if find_culprit([*found.ops, op], expansions_max=_TRIES_MAX) is None
            )  # fmt: skip
            done = next(explaining, suspects[-1])
        except Undecided:
            return False
        original = next(op for op in cell.ops if op.id == done.id)
        violation = replace(found, ops=(*found.ops, original))
        self._direct.append((Property.REFUSED, Finding(violation=violation)))
        self._count(certain, set(Property))
        return True

    def _doubt_on(self, prop: Property, *, has_failed: bool) -> str:
        """Return why the property cannot count as held despite its responses, or "".

        ``has_failed`` means that some of its requests failed.
        """
        if self.unexamined:
            return f"{self.unexamined} histories with violations were not analyzed"
        if prop in self._undecided_properties:
            return f"{self.undecided} histories were too complex to check"
        if has_failed and prop in _MUST_SUCCEED and self.answers[prop] and not self.successes[prop]:
            return "the operation never succeeded"
        unread = sum(own is prop for own, _ in self.unread)
        if unread:
            return f"{unread} keys could not be read at the end"
        if prop is Property.MULTIPART and self.answers[prop] and not self.joined:
            return "no two-part upload could be checked"
        return ""

    def _rule_on(self, prop: Property, tally: Tally) -> PropertyResult:
        findings = [finding for own, finding in (*self._direct, *self._found) if own is prop]
        answers = self.answers[prop]
        needed = Property.ETAG if prop in BY_ETAG else NEEDS.get(prop)
        if findings and prop in BY_ETAG and needed in self.broken():
            return _blocked_by(prop, answers, needed)
        if findings:
            best = self._simplify(prop, min(findings, key=lambda finding: _effort(prop, finding)))
            return PropertyResult(
                property=prop, verdict=Verdict.VIOLATED, answers=answers, times=len(findings),
                finding=best
            )  # fmt: skip
        asked = _REQUIRED_REQUESTS.get(prop, ())
        reasons: Counter[str] = Counter()
        for (kind, condition, why), count in tally.reasons.items():
            if (kind, condition) in asked:
                reasons[why] += count
        reason = reasons.most_common(1)[0][0] if reasons else ""
        is_unsupported = any(tally.fates[*request, OutcomeKind.UNSUPPORTED] for request in asked)
        if is_unsupported and not self.successes[prop] and prop not in _INDISPENSABLE:
            return PropertyResult(
                property=prop, verdict=Verdict.UNSUPPORTED, answers=0, reason=reason
            )
        if prop is Property.REFUSED and not answers and all(
            self._rule_on(other, tally).verdict is Verdict.UNSUPPORTED for other in _REFUSABLE
        ):  # fmt: skip
            reason = "the store supports no request that could be rejected"
            return PropertyResult(
                property=prop, verdict=Verdict.UNSUPPORTED, answers=0, reason=reason
            )
        doubt = self._doubt_on(prop, has_failed=bool(reasons))
        if answers >= ANSWERS_MIN and not doubt:
            return PropertyResult(property=prop, verdict=Verdict.HELD, answers=answers)
        if needed in self.broken():
            return _blocked_by(prop, answers, needed)
        few = (
            f"only {answers} responses could be checked"
            if answers
            else "no response could be checked"
        )
        why = doubt or few
        return PropertyResult(
            property=prop, verdict=Verdict.INCONCLUSIVE, answers=answers,
            reason=f"{why}: {reason}" if reason else why,
        )  # fmt: skip


def _is_explained(group: list[Op]) -> bool | None:
    """Whether ``group`` is linearizable, or None if both searches gave up."""
    try:
        return find_culprit(group) is None
    except Undecided:
        return finds_order(group, tries_max=_ORDERS_MAX) or None


def _blocked_by(prop: Property, answers: int, needed: Property) -> PropertyResult:
    reason = f"cannot be checked while this property is violated: {PROPERTY_TEXTS[needed].title}"
    return PropertyResult(
        property=prop, verdict=Verdict.INCONCLUSIVE, answers=answers, reason=reason
    )


def _written(op: Op) -> Property:
    """Return the property that requires this write to be durable."""
    is_delete = op.kind in (Kind.DELETE, Kind.CONDITIONAL_DELETE)
    return Property.DELETED if is_delete else Property.KEPT


def _multi_register_kinds(group: list[Op]) -> set[Kind]:
    """Return the group's kinds of multi-register operation, which can violate an extra."""
    return {op.kind for op in group} & {Kind.COPY, Kind.LIST, Kind.COMPLETE}


def _effort(prop: Property, finding: Finding) -> tuple[bool, int]:
    """Rank a finding by how hard it is to read."""
    return not is_plain(prop, finding.violation), len(finding.violation.ops)


def worst(rulings: Iterable[PropertyResult]) -> Verdict:
    """Return the overall verdict."""
    found = {ruling.verdict for ruling in rulings}
    for verdict in (Verdict.VIOLATED, Verdict.INCONCLUSIVE, Verdict.HELD):
        if verdict in found:
            return verdict
    return Verdict.INCONCLUSIVE
