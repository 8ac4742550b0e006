"""What a store can be held to, one property at a time, and which of them a broken history breaks.

A history that no order explains says that somebody lied, not who. So the answers are believed in turn: first that
acknowledged writes are there when all is quiet, then what GET says, and so on. The first kind of answer that does not
fit to those believed before is the lie; the next kinds are judged without it.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from enum import Enum

from sos.tools.prove.history import NONE, UNSEEN, WRITES, Kind, Op, groups, part_name, values_of
from sos.tools.prove.linearizability import Undecided, find_culprit, noticed_values
from sos.tools.prove.minimize import Violation, shortest
from sos.tools.prove.model import REFUSALS


class Property(Enum):
    """In the order in which they are believed."""

    KEPT = "kept"
    DELETED = "deleted"
    GET = "get"
    HEAD = "head"
    ETAG = "etag"
    CREATE = "if-none-match"
    SWAP = "if-match"
    CONDITIONAL_DELETE = "delete-if-match"
    COPY = "copy"
    MULTIPART = "multipart"
    LIST = "list"
    REFUSED = "refused"
    COPY_AT_ONCE = "copy-at-once"
    MULTIPART_AT_ONCE = "multipart-at-once"
    LIST_AT_ONCE = "list-at-once"


@dataclass(frozen=True, slots=True, kw_only=True)
class Words:
    """How a property is told to a person. ``lie``: how it is told that it was broken."""

    title: str
    claim: str
    lie: str


WORDS = {
    Property.KEPT: Words(
        title="PUT is kept",
        claim="an acknowledged write is there when all is quiet",
        lie="an acknowledged write was lost",
    ),
    Property.DELETED: Words(
        title="DELETE is kept",
        claim="what was deleted stays away",
        lie="a deleted object came back",
    ),
    Property.GET: Words(
        title="GET is current",
        claim="a GET returns the newest acknowledged write, whole, through every endpoint",
        lie="a GET answered with something old",
    ),
    Property.HEAD: Words(
        title="HEAD is current",
        claim="a HEAD describes the newest acknowledged write",
        lie="a HEAD described something old",
    ),
    Property.ETAG: Words(
        title="ETag",
        claim="an object has the ETag that its PUT was answered with, whoever asks",
        lie="an object was shown under another ETag than its own",
    ),
    Property.CREATE: Words(
        title="If-None-Match: *",
        claim="of several that create one key, exactly one succeeds",
        lie="If-None-Match: * was not respected",
    ),
    Property.SWAP: Words(
        title="If-Match",
        claim="a PUT with an ETag succeeds only over the object with this ETag",
        lie="If-Match was not respected",
    ),
    Property.CONDITIONAL_DELETE: Words(
        title="DELETE with If-Match",
        claim="deletes only the object with this ETag",
        lie="a DELETE did not respect If-Match",
    ),
    Property.COPY: Words(
        title="Copy",
        claim="copies what the source is at that time",
        lie="a copy was made of something old",
    ),
    Property.MULTIPART: Words(
        title="Multipart",
        claim="an upload appears once, whole, or not at all",
        lie="an upload in parts came out wrong",
    ),
    Property.LIST: Words(
        title="LIST is current",
        claim="each entry is the newest acknowledged write",
        lie="a LIST was out of date",
    ),
    Property.REFUSED: Words(
        title="Refused is refused",
        claim="a refused write leaves no trace",
        lie="a refused write was done",
    ),
    Property.COPY_AT_ONCE: Words(
        title="Copy in one step",
        claim="source and destination are of one moment",
        lie="a copy was not made in one step",
    ),
    Property.MULTIPART_AT_ONCE: Words(
        title="Multipart in one step",
        claim="an upload ends, and its object appears, at one moment",
        lie="an upload was not completed in one step",
    ),
    Property.LIST_AT_ONCE: Words(
        title="LIST in one moment",
        claim="all entries of a page are of one moment",
        lie="a LIST mixed two moments",
    ),
}

# What cannot be told while something else is broken.
_WRITTEN = (Property.KEPT, Property.DELETED)
NEEDS = {
    Property.COPY_AT_ONCE: Property.COPY,
    Property.MULTIPART_AT_ONCE: Property.MULTIPART,
    Property.LIST_AT_ONCE: Property.LIST,
}
# Which object a condition names, nobody can tell where ETags are wrong.
BY_ETAG = frozenset({Property.SWAP, Property.CONDITIONAL_DELETE})
# One answer shows these: no order of events says anything about them.
_BY_THEMSELVES = frozenset({Property.ETAG, Property.REFUSED})
# More than S3 promises: it says nothing about several keys, or an upload and its key, at one moment.
EXTRAS = frozenset(NEEDS)


def property_of(op: Op) -> Property:
    """Which property the answer of ``op`` is evidence for."""
    if op.kind in (Kind.GET, Kind.HEAD) and op.at_rest:
        return Property.KEPT
    if op.kind is Kind.CONDITIONAL_PUT:
        return Property.CREATE if op.condition == NONE else Property.SWAP
    return {
        Kind.PUT: Property.KEPT,
        Kind.DELETE: Property.DELETED,
        Kind.GET: Property.GET,
        Kind.HEAD: Property.HEAD,
        Kind.CONDITIONAL_DELETE: Property.CONDITIONAL_DELETE,
        Kind.COPY: Property.COPY,
        Kind.LIST: Property.LIST,
    }.get(op.kind, Property.MULTIPART)


def decisions(group: list[Op]) -> Iterator[tuple[Op, set[Property]]]:
    """The answers that could have shown a property to be broken, had the store lied; none where nobody could read.

    That a write was acknowledged shows nothing: only who reads afterwards knows whether it was kept.
    """
    answered = [op for op in group if op.returned is not None]
    reads = [op for op in answered if op.kind in (Kind.GET, Kind.HEAD, Kind.LIST)]
    if not reads:
        return
    seen = noticed_values(reads)
    deletes = (Kind.DELETE, Kind.CONDITIONAL_DELETE)
    deleted = {op.key for op in answered if op.kind in deletes and op.answer == "ok"}
    for op in answered:
        match op.kind:
            case Kind.GET if op.at_rest:
                own = {Property.KEPT} if op.answer else set()
                own |= {Property.DELETED} if not op.answer and op.key in deleted else set()
            case Kind.COMPLETE:
                is_seen = op.answer == "ok" and op.value in seen
                own = {Property.MULTIPART, Property.MULTIPART_AT_ONCE} if is_seen else set()
            case Kind.LIST:
                own = {Property.LIST, Property.LIST_AT_ONCE}
            case Kind.COPY:
                is_seen = op.answer != UNSEEN
                own = {Property.COPY, Property.COPY_AT_ONCE} if is_seen else set()
            case Kind.PUT | Kind.DELETE | Kind.PART | Kind.PARTS | Kind.ABORT:
                own = set()
            case _:
                own = {property_of(op)}
        if op.kind in WRITES and op.answer in REFUSALS:
            own.add(Property.REFUSED)
        yield op, own


def find_broken(
    group: list[Op], liars: frozenset[Property] = frozenset(), *, is_thorough: bool = False
) -> tuple[dict[Property, Violation], set[Property]]:
    """What a history that no order explains breaks, each with its shortest part; and what it still speaks for.

    ``liars``: what other histories showed to be broken. It is believed last, so that no honest answer is blamed for not
    fitting to a lie. Where the store is known to lose writes, one that nobody saw may have been lost here too.
    """
    broken: dict[Property, Violation] = {}
    believed = set(_BY_THEMSELVES)
    first = [one for one in Property if one in _WRITTEN or one not in liars]
    for one in (*first, *(one for one in Property if one not in first)):
        if one in _BY_THEMSELVES or NEEDS.get(one) in liars | broken.keys():
            continue
        try:
            history = list(_weaken(group, believed | {one}, liars - {one}))
            found = shortest(history, is_thorough=is_thorough)
        except Undecided:
            continue
        if found is None:
            believed.add(one)
            continue
        broken[one] = _in_own_words(found, group)
        if one is Property.KEPT:
            break  # nothing can be told by a history whose writes are lost
    return broken, believed


def breaks_only_extras(group: list[Op]) -> bool:
    """Whether a history that no order explains keeps all that S3 promises. Raises: Undecided."""
    return find_culprit(list(_weaken(group, set(Property) - EXTRAS, frozenset()))) is None


def breaks_more(group: list[Op], broken: frozenset[Property]) -> bool:
    """Whether no order explains a history even if all that is known to be broken is not believed. Raises: Undecided."""
    believed = {one for one in Property if broken.isdisjoint({one, NEEDS.get(one)})}
    return find_culprit(list(_weaken(group, believed, broken))) is not None


def contradicts_writes(ops: list[Op]) -> bool:
    """Whether what was read when all was quiet does not fit to what was acknowledged.

    With all that the other answers tell of its order: they are believed later, and would be blamed for an old GET.
    """
    history = list(_weaken(ops, set(Property) - EXTRAS - {Property.GET}, frozenset()))
    try:
        return any(find_culprit(group) is not None for group in groups(history))
    except Undecided:
        return True


def is_plain(one: Property, violation: Violation) -> bool:
    """Whether only answers of this kind stand against what was written: then no other answer can be the lie."""
    own = {one, NEEDS.get(one), Property.KEPT}
    return all(
        property_of(op) in own or (op.kind in WRITES and op.answer in ("ok", None))
        for op in violation.ops
    )


def find_plain(group: list[Op], one: Property) -> Violation | None:
    """The shortest history in which only answers of one kind stand against what was written, if there is any."""
    believed = {*_BY_THEMSELVES, *_WRITTEN, one, NEEDS.get(one, one)}
    try:
        history = list(_weaken(group, believed, frozenset()))
        # Over several keys it may take minutes.
        found = shortest(history, is_thorough=one not in EXTRAS)
    except Undecided:
        return None
    return None if found is None else _in_own_words(found, group)


def _in_own_words(found: Violation, group: list[Op]) -> Violation:
    """The violation with the ops as they were, not as they were weakened."""
    original = {op.id: op for op in group}
    ids = dict.fromkeys(op.id for op in found.ops)
    culprit = original[found.culprit.id]
    right = found.right
    if culprit.kind is Kind.LIST and found.culprit.kind is Kind.GET:  # one entry was judged
        others = {k: v for k, v in (culprit.listed or {}).items() if k != found.culprit.key}
        right = tuple(
            {**others, found.culprit.key: value} if isinstance(value, str) else others
            for value in right
        )
    if culprit.kind is not found.culprit.kind and property_of(culprit) is Property.MULTIPART:
        right = ()  # one step of it was judged
    return Violation(ops=tuple(original[one] for one in ids), culprit=culprit, right=right)


def _weaken(group: list[Op], believed: set[Property], liars: frozenset[Property]) -> Iterator[Op]:
    """The history with only what is believed: other reads are gone, other conditions count as none."""
    seen = noticed_values(replace(op, condition="", parts=()) for op in group)
    for op in group:
        for weaker in _weaker(op, group, believed):
            if weaker.kind is Kind.DELETE:
                is_doubtful = Property.DELETED in liars or Property.DELETED not in believed
            else:
                is_write = weaker.kind in (Kind.PUT, Kind.CONDITIONAL_PUT, Kind.COMPLETE)
                is_doubtful = Property.KEPT in liars and is_write and op.value not in seen
            yield replace(weaker, returned=None) if is_doubtful else weaker


def _weaker(op: Op, group: list[Op], believed: set[Property]) -> Iterable[Op]:
    own = property_of(op)
    match op.kind:
        case Kind.PUT | Kind.DELETE:
            return [op]
        case Kind.GET | Kind.HEAD:
            return [op] if own in believed else []
        case Kind.CONDITIONAL_PUT | Kind.CONDITIONAL_DELETE:
            if own in believed:
                return [op]
            return _as_written(op, Kind.PUT if op.value else Kind.DELETE)
        case Kind.PART | Kind.PARTS | Kind.ABORT | Kind.COMPLETE:
            if Property.MULTIPART_AT_ONCE in believed:
                return [op]
            made = _made_by_upload(op, group) if op.kind is Kind.COMPLETE else []
            return [*made, *(_upload_in_steps(op, group) if own in believed else ())]
        case Kind.LIST:
            if Property.LIST_AT_ONCE in believed:
                return [op]
            listed = op.listed or {}
            return [
                replace(op, kind=Kind.GET, key=key, keys=(), listed=None, answer=listed.get(key))
                for key in (op.keys if Property.LIST in believed else ())
            ]
        case Kind.COPY:
            return (
                [op] if Property.COPY_AT_ONCE in believed else _copy_in_steps(op, group, believed)
            )


def _as_written(op: Op, kind: Kind) -> list[Op]:
    """A write without its condition; one that was refused wrote nothing."""
    if op.returned is not None and op.answer != "ok":
        return []
    return [replace(op, kind=kind, condition="", parts=(), upload="", answer="ok")]


def _made_by_upload(op: Op, group: list[Op]) -> list[Op]:
    """The write of a Complete. Repeated, it succeeds again and may do nothing (S3 API: CompleteMultipartUpload).

    Only that the object was there by the first success is certain, whichever of those under way made it.
    """
    made = _as_written(op, Kind.PUT)
    if not made or op.returned is None:
        return made
    same = [
        one for one in group
        if one.kind is Kind.COMPLETE and one.upload == op.upload and (one.returned is None or one.answer == "ok")
    ]  # fmt: skip
    first = min(one.returned for one in same if one.returned is not None)
    makers = [one for one in same if one.called < first]
    if op.returned > first or any(one.value != op.value for one in makers):
        return [replace(made[0], returned=None)]
    return [replace(made[0], called=min(one.called for one in makers))]


def _copy_in_steps(op: Op, group: list[Op], believed: set[Property]) -> list[Op]:
    """A read of the source and a write of the destination, each at a moment of its own."""
    read = replace(op, kind=Kind.GET, key=op.source, source="")
    if op.returned is None or op.answer == UNSEEN:
        choices = _copied(op, group)
        written = replace(op, kind=Kind.PUT, source="", answer="ok", choices=choices)
        return [written] if choices else []
    steps = [read] if Property.COPY in believed else []
    if op.answer is not None:
        steps.append(replace(op, kind=Kind.PUT, source="", value=op.answer, answer="ok"))
    return steps


def _copied(op: Op, group: list[Op]) -> tuple[str, ...]:
    """What ``op`` may have written: of all that its source may have had, what anybody saw at its key since, and one more.

    That one stands for all that nobody saw; every other would only double the orders to try.
    """
    later = [
        one for one in group
        if one.returned is not None and one.returned > op.called and op.key in one.touched()
    ]  # fmt: skip
    possible, seen = values_of(op.source, group), noticed_values(later)
    return (*sorted(possible & seen), *sorted(possible - seen)[:1])


def _upload_in_steps(op: Op, group: list[Op]) -> list[Op]:
    """What an answer says of the upload and of each part, each at a moment of its own; the object is a write by itself."""
    if op.kind is Kind.ABORT:
        return [op]
    if op.kind is Kind.PARTS and not op.listed:
        is_over = op.listed is None or _is_ending(op, group)
        return [replace(op, keys=())] if is_over else _reads(op, dict.fromkeys(op.keys))
    if op.kind is Kind.PARTS:
        return _reads(op, op.listed or {})
    if op.kind is Kind.PART:
        if op.returned is not None and op.answer != "ok":
            return [replace(op, kind=Kind.PARTS, key="", value="", answer=None)]  # it was closed
        part = replace(op, kind=Kind.PUT, upload="", answer="ok")
        return [part] if op.returned is None else [part, *_reads(op, {op.upload: None})]
    if op.condition and op.returned is not None and op.answer != "ok":
        return []
    end = replace(op, key=f"{op.upload} as an object", condition="")  # which nobody reads
    if op.returned is None or op.answer != "ok":
        return [end if op.answer == "400" else replace(end, parts=())]
    is_repeated = any(
        one.kind is Kind.COMPLETE and one.upload == op.upload and one.answer in ("ok", None) and one is not op
        and one.called < (op.returned or 0.0) for one in group
    )  # fmt: skip
    named = {} if is_repeated else {part_name(op.upload, n): value for n, value in op.parts}
    return [replace(end, parts=()), *_reads(op, named)]


def _reads(op: Op, registers: Mapping[str, str | None]) -> list[Op]:
    plain = replace(
        op, kind=Kind.GET, keys=(), listed=None, value="", condition="", parts=(), upload=""
    )
    return [replace(plain, key=name, answer=value) for name, value in registers.items()]


def _is_ending(op: Op, group: list[Op]) -> bool:
    """Whether anybody had begun to end the upload before ``op`` was answered."""
    ends = (Kind.COMPLETE, Kind.ABORT)
    return any(
        one.kind in ends and one.upload == op.upload and one.called < (op.returned or 0.0)
        for one in group
    )
