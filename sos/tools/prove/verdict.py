"""Turns the histories of cells into verdicts, and never claims more than was seen."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from enum import Enum

from sos.tools.prove.history import NONE, WRITES, Kind, Op, groups
from sos.tools.prove.linearizability import Undecided, find_culprit
from sos.tools.prove.minimize import Violation, shortest
from sos.tools.prove.model import REFUSALS
from sos.tools.prove.properties import (
    BY_ETAG,
    EXTRAS,
    NEEDS,
    WORDS,
    Property,
    breaks_more,
    breaks_only_extras,
    decisions,
    find_broken,
    find_plain,
    is_plain,
    property_of,
)
from sos.tools.prove.recording import Cell
from sos.tools.prove.s3 import Fate
from sos.tools.prove.total_order import finds_order
from sos.tools.prove.workload import Tally

# Fewer answers than this are an anecdote.
ANSWERS_MIN = 10
# Groups that are taken apart to find the lie; after them only those that the lies found so far do not explain.
_SUSPECTS_MAX = 20
_TAKEN_APART_MAX = 60  # in all: each may take seconds
_TRIES_MAX = 20_000  # whether refused writes explain something: there may be many
_ORDERS_MAX = 200_000  # beginnings of an order, where not all can be tried
_MIXED_MAX = 3  # of those that break nothing but extras, and only the same ones
# The requests, with their condition, that a property needs an answer to.
_ASKED: dict[Property, tuple[tuple[Kind, str], ...]] = {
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
# What S3 may refuse because of the state.
_REFUSABLE = (
    Property.CREATE, Property.SWAP, Property.CONDITIONAL_DELETE, Property.COPY, Property.MULTIPART,
)  # fmt: skip
# Without them it is no store.
_INDISPENSABLE = frozenset({Property.KEPT, Property.DELETED, Property.GET, Property.ETAG})
# Refusals and "not there" alone say too little of these.
_MUST_SUCCEED = frozenset(_ASKED) - {Property.DELETED, Property.ETAG}


class Verdict(Enum):
    HELD = "held"
    VIOLATED = "violated"
    UNSUPPORTED = "unsupported"
    INCONCLUSIVE = "inconclusive"


@dataclass(frozen=True, slots=True, kw_only=True)
class Finding:
    """What breaks a property. ``note``: what is wrong with the culprit's answer by itself; ``history``: where it was found."""

    violation: Violation
    note: str = ""
    history: list[Op] | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Ruling:
    """What is said of one property. ``answers``: how many were checked; ``times``: how many histories break it."""

    property: Property
    verdict: Verdict
    answers: int
    reason: str = ""
    times: int = 0
    finding: Finding | None = None


@dataclass(slots=True)
class Judge:
    """Takes cells that have come to rest. ``take`` and ``rule`` may take seconds: call them off the event loop."""

    answers: Counter[Property] = field(default_factory=Counter)  # that decide it
    successes: Counter[Property] = field(default_factory=Counter)  # of them: no refusal, no 404
    # By endpoint: GETs that could be judged, and acknowledged PUTs.
    heard: Counter[tuple[str, Kind]] = field(default_factory=Counter)
    keys: int = 0
    operations: int = 0
    undecided: int = 0
    unread: set[tuple[Property, str]] = field(default_factory=set)  # with the key
    joined: int = 0  # uploads of several parts whose object was read
    unexplained: int = 0  # groups that no order explains
    unexamined: int = 0  # of them: they break more than is known, and were not taken apart
    _tangled: set[Property] = field(default_factory=set)  # by what stayed undecided
    _direct: list[tuple[Property, Finding]] = field(default_factory=list)
    _suspects: list[list[Op]] = field(default_factory=list)
    _mixed: list[list[Op]] = field(default_factory=list)  # these break nothing but extras
    _found: list[tuple[Property, Finding]] = field(default_factory=list)

    def take(self, cell: Cell) -> None:
        """Judge what happened in ``cell``."""
        self.keys += len(cell.keys)
        self.operations += len(cell.ops)
        self.heard.update(
            (op.node, Kind.PUT) for op in cell.ops if op.kind is Kind.PUT and op.answer == "ok"
        )
        self._take_plain_lies(cell)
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
                self._leave_open(group)
            else:
                self._take_broken(group, cell)

    def broken(self) -> set[Property]:
        """What is known to be violated so far."""
        found = {one for one, _ in self._direct} | self._liars()
        return found - BY_ETAG if Property.ETAG in found else found

    def rule(self, tally: Tally) -> list[Ruling]:
        """The verdict on each property."""
        liars = self._liars()
        if liars:  # known only now: others may have been blamed for not fitting to them
            self._found.clear()
            for group in (*self._suspects, *self._mixed):
                self._take_apart(group, liars)
        return [self._rule_on(one, tally) for one in Property]

    def _take_broken(self, group: list[Op], cell: Cell) -> None:
        """No order explains ``group``."""
        self.unexplained += 1
        try:
            is_mixed = breaks_only_extras(group)
        except Undecided:
            is_mixed = False
        if not is_mixed and self._take_done_refusal(group, cell):
            return
        if is_mixed:
            alike = [one for one in self._mixed if _several(one) == _several(group)]
            is_one_more = len(alike) < _MIXED_MAX
        else:
            is_one_more = len(self._suspects) < _SUSPECTS_MAX
        if is_one_more or self._is_news(group):
            (self._mixed if is_mixed else self._suspects).append(group)
            self._count(group, self._take_apart(group, self._liars()))
        elif is_mixed:
            self._count(group, set(Property) - EXTRAS)

    def _leave_open(self, group: list[Op]) -> None:
        """A lie may be in it: nothing that its answers could have broken has held."""
        self.undecided += 1
        self._tangled.update({one for _, decided in decisions(group) for one in decided})
        if any(op.at_rest for op in group):  # a write that is lost looks like one that was deleted
            self._tangled.update({Property.KEPT, Property.DELETED})

    def _is_news(self, group: list[Op]) -> bool:
        """Whether ``group`` shows a further lie, and there is time left to find out which."""
        try:
            if not breaks_more(group, frozenset(one for one, _ in self._found)):
                return False
        except Undecided:
            self._leave_open(group)
            return False
        has_time = len(self._suspects) + len(self._mixed) < _TAKEN_APART_MAX
        self.unexamined += not has_time
        return has_time

    def _count(self, group: list[Op], believed: set[Property]) -> None:
        """Answers about keys that nobody could write, or nobody could read, say nothing."""
        if not any(op.kind in WRITES and op.value and op.answer == "ok" for op in group):
            return
        for op, decided in decisions(group):
            self.answers.update(decided & believed)
            if op.kind is Kind.GET:
                self.heard[op.node, Kind.GET] += bool(decided & believed)
            if Property.MULTIPART in decided & believed and len(op.parts) > 1:
                self.joined += 1
            if op.listed or (op.answer is not None and op.answer not in REFUSALS):
                self.successes.update(decided & believed)

    def _take_apart(self, group: list[Op], liars: frozenset[Property]) -> set[Property]:
        """Adds what ``group`` breaks; what it still speaks for."""
        broken, believed = find_broken(group, liars)
        if not broken and not believed >= {one for one in Property if NEEDS.get(one) not in liars}:
            found = shortest(group)  # too tangled to tell more
            broken = {} if found is None else {property_of(found.culprit): found}
        self._found += [
            (one, Finding(violation=violation, history=group)) for one, violation in broken.items()
        ]
        return believed if Property.KEPT in believed else set()

    def _liars(self) -> frozenset[Property]:
        """What is broken without any doubt."""
        return frozenset(one for one, found in self._found if is_plain(one, found.violation))

    def _plainer(self, one: Property, finding: Finding) -> Finding:
        """The same lie as plainly as possible: only for the one that is shown, for it may take seconds."""
        if finding.history is None:
            return finding
        plain = find_plain(finding.history, one)
        if plain is None:
            return finding
        return min(Finding(violation=plain), finding, key=lambda found: _effort(one, found))

    def _take_plain_lies(self, cell: Cell) -> None:
        """Answers that are wrong without any order of events."""
        by_value = {op.value: op for op in cell.ops if op.kind in WRITES and op.value}
        for flaw in (*cell.flaws, *cell.wrong_labels()):
            if not flaw.is_lost:
                named = [by_value[word] for word in flaw.text.split(" ") if word in by_value]
                own = (
                    Property.ETAG if flaw.is_label else property_of(replace(flaw.op, at_rest=False))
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
            note = f"shows {write.value}, which was refused"
            self._direct.append((Property.REFUSED, Finding(violation=violation, note=note)))

    def _take_done_refusal(self, group: list[Op], cell: Cell) -> bool:
        """Whether ``group`` is explained as soon as refused writes may have been done: that is the lie, then."""
        refused = {op.id: op for op in cell.refused()}
        ids = {op.id for op in group}
        whole = next(
            one for one in groups([*cell.history(), *refused.values()])
            if any(op.id in ids for op in one)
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
        as_told = next(op for op in cell.ops if op.id == done.id)
        violation = replace(found, ops=(*found.ops, as_told))
        self._direct.append((Property.REFUSED, Finding(violation=violation)))
        self._count(certain, set(Property))
        return True

    def _doubt_on(self, one: Property, *, has_failed: bool) -> str:
        """What was not seen, however many answers there are; empty if nothing is missing.

        ``has_failed``: some of its requests were not served.
        """
        if self.unexamined:
            return f"{self.unexamined} broken histories were not taken apart"
        if one in self._tangled:
            return f"{self.undecided} histories were too tangled to judge"
        if has_failed and one in _MUST_SUCCEED and self.answers[one] and not self.successes[one]:
            return "it never succeeded"
        unread = sum(own is one for own, _ in self.unread)
        if unread:
            return f"{unread} keys could not be read at the end"
        if one is Property.MULTIPART and self.answers[one] and not self.joined:
            return "no upload of two parts could be judged"
        return ""

    def _rule_on(self, one: Property, tally: Tally) -> Ruling:
        findings = [finding for own, finding in (*self._direct, *self._found) if own is one]
        answers = self.answers[one]
        needed = Property.ETAG if one in BY_ETAG else NEEDS.get(one)
        if findings and one in BY_ETAG and needed in self.broken():
            return _untold(one, answers, needed)
        if findings:
            best = self._plainer(one, min(findings, key=lambda finding: _effort(one, finding)))
            return Ruling(
                property=one, verdict=Verdict.VIOLATED, answers=answers, times=len(findings), finding=best
            )  # fmt: skip
        asked = _ASKED.get(one, ())
        reasons: Counter[str] = Counter()
        for (kind, condition, why), count in tally.reasons.items():
            if (kind, condition) in asked:
                reasons[why] += count
        reason = reasons.most_common(1)[0][0] if reasons else ""
        is_unsupported = any(tally.fates[*request, Fate.UNSUPPORTED] for request in asked)
        if is_unsupported and not self.successes[one] and one not in _INDISPENSABLE:
            return Ruling(property=one, verdict=Verdict.UNSUPPORTED, answers=0, reason=reason)
        if one is Property.REFUSED and not answers and all(
            self._rule_on(other, tally).verdict is Verdict.UNSUPPORTED for other in _REFUSABLE
        ):  # fmt: skip
            reason = "nothing is supported that could be refused"
            return Ruling(property=one, verdict=Verdict.UNSUPPORTED, answers=0, reason=reason)
        doubt = self._doubt_on(one, has_failed=bool(reasons))
        if answers >= ANSWERS_MIN and not doubt:
            return Ruling(property=one, verdict=Verdict.HELD, answers=answers)
        if needed in self.broken():
            return _untold(one, answers, needed)
        few = f"only {answers} answers could be judged" if answers else "no answer could be judged"
        why = doubt or few
        return Ruling(
            property=one, verdict=Verdict.INCONCLUSIVE, answers=answers,
            reason=f"{why}: {reason}" if reason else why,
        )  # fmt: skip


def _is_explained(group: list[Op]) -> bool | None:
    """Whether some order explains every answer; None: there are too many to try, and none was found."""
    try:
        return find_culprit(group) is None
    except Undecided:
        return finds_order(group, tries_max=_ORDERS_MAX) or None


def _untold(one: Property, answers: int, needed: Property) -> Ruling:
    reason = f"cannot be told while this is violated: {WORDS[needed].title}"
    return Ruling(property=one, verdict=Verdict.INCONCLUSIVE, answers=answers, reason=reason)


def _written(op: Op) -> Property:
    """Which property says that this write is kept."""
    is_delete = op.kind in (Kind.DELETE, Kind.CONDITIONAL_DELETE)
    return Property.DELETED if is_delete else Property.KEPT


def _several(group: list[Op]) -> set[Kind]:
    """The kinds of ops in it that touch more than one key or upload: what an extra may be broken by."""
    return {op.kind for op in group} & {Kind.COPY, Kind.LIST, Kind.COMPLETE}


def _effort(one: Property, finding: Finding) -> tuple[bool, int]:
    """Of a reader."""
    return not is_plain(one, finding.violation), len(finding.violation.ops)


def worst(rulings: Iterable[Ruling]) -> Verdict:
    """The verdict on the whole."""
    found = {ruling.verdict for ruling in rulings}
    for verdict in (Verdict.VIOLATED, Verdict.INCONCLUSIVE, Verdict.HELD):
        if verdict in found:
            return verdict
    return Verdict.INCONCLUSIVE
