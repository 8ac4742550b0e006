"""The properties that are checked, and how a violation is attributed to one of them.

A history that is not linearizable shows that some response is wrong, but not which. The kinds of
response are therefore trusted one after the other: first the final reads of acknowledged writes,
then GET, and so on. The first kind that contradicts the trusted ones is blamed, and the remaining
kinds are checked without it.
"""

from collections.abc import Iterable, Iterator, Mapping
from copy import replace
from enum import Enum

from msgspec import Struct

from sos.tools.checkers.prove.history import (
    NONE,
    UNSEEN,
    WRITES,
    Kind,
    Op,
    groups,
    part_name,
    values_of,
)
from sos.tools.checkers.prove.linearizability import Undecided, find_culprit, noticed_values
from sos.tools.checkers.prove.minimize import Violation, shortest
from sos.tools.checkers.prove.model import REFUSALS


class Property(Enum):
    """The properties, in the order in which their responses are trusted."""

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


class PropertyText(Struct, frozen=True, kw_only=True):
    """The texts that describe a property. ``failure`` describes its violation."""

    title: str
    claim: str
    failure: str


PROPERTY_TEXTS = {
    Property.KEPT: PropertyText(
        title="PUT is durable",
        claim="an acknowledged write is present in the final read",
        failure="an acknowledged write was lost",
    ),
    Property.DELETED: PropertyText(
        title="DELETE is durable",
        claim="a deleted object stays deleted",
        failure="a deleted object reappeared",
    ),
    Property.GET: PropertyText(
        title="GET is current",
        claim="a GET returns the newest acknowledged write, whole, through every endpoint",
        failure="a GET returned stale data",
    ),
    Property.HEAD: PropertyText(
        title="HEAD is current",
        claim="a HEAD describes the newest acknowledged write",
        failure="a HEAD returned stale metadata",
    ),
    Property.ETAG: PropertyText(
        title="ETag",
        claim="every response shows the ETag that the object's PUT returned",
        failure="an object was returned with the wrong ETag",
    ),
    Property.CREATE: PropertyText(
        title="If-None-Match: *",
        claim="of several requests that create the same key, exactly one succeeds",
        failure="If-None-Match: * was not respected",
    ),
    Property.SWAP: PropertyText(
        title="If-Match",
        claim="a PUT with an ETag replaces only the object with that ETag",
        failure="If-Match was not respected",
    ),
    Property.CONDITIONAL_DELETE: PropertyText(
        title="DELETE with If-Match",
        claim="a DELETE with an ETag removes only the object with that ETag",
        failure="a DELETE did not respect If-Match",
    ),
    Property.COPY: PropertyText(
        title="Copy",
        claim="a copy reads the current value of its source",
        failure="a copy read a stale source",
    ),
    Property.MULTIPART: PropertyText(
        title="Multipart",
        claim="an upload appears once, whole, or not at all",
        failure="a multipart upload had a wrong result",
    ),
    Property.LIST: PropertyText(
        title="LIST is current",
        claim="each entry is the newest acknowledged write",
        failure="a LIST was stale",
    ),
    Property.REFUSED: PropertyText(
        title="Rejected writes",
        claim="a rejected write has no effect",
        failure="a rejected write took effect",
    ),
    Property.COPY_AT_ONCE: PropertyText(
        title="Atomic copy",
        claim="a copy reads its source and writes its destination atomically",
        failure="a copy was not atomic",
    ),
    Property.MULTIPART_AT_ONCE: PropertyText(
        title="Atomic multipart",
        claim="an upload ends and its object appears atomically",
        failure="an upload was not completed atomically",
    ),
    Property.LIST_AT_ONCE: PropertyText(
        title="Atomic LIST",
        claim="all entries of a page come from one snapshot",
        failure="a LIST page was not a snapshot",
    ),
}

# ``NEEDS`` maps a property to another that must hold before the first can be judged.
_WRITTEN = (Property.KEPT, Property.DELETED)
NEEDS = {
    Property.COPY_AT_ONCE: Property.COPY,
    Property.MULTIPART_AT_ONCE: Property.MULTIPART,
    Property.LIST_AT_ONCE: Property.LIST,
}
# These cannot be judged if ETags are wrong, because a condition identifies an object by its ETag.
BY_ETAG = frozenset({Property.SWAP, Property.CONDITIONAL_DELETE})
# A single response decides these, independently of the order of operations.
_BY_THEMSELVES = frozenset({Property.ETAG, Property.REFUSED})
# S3 does not promise these: it has no atomicity across keys, or across an upload and its key.
EXTRAS = frozenset(NEEDS)


def property_of(op: Op) -> Property:
    """Return the property for which the response to ``op`` is evidence."""
    if op.kind in (Kind.GET, Kind.HEAD) and op.is_final_read:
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
    """Yield each operation with the properties that a wrong response to it would have violated.

    A group without a read yields nothing. An acknowledgement alone is no evidence, because only a
    later read shows whether the write was kept.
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
            case Kind.GET if op.is_final_read:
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
    group: list[Op], known_broken: frozenset[Property] = frozenset(), *, is_thorough: bool = False
) -> tuple[dict[Property, Violation], set[Property]]:
    """Attribute a history that is not linearizable to properties.

    Returns the violated properties, each with its shortest history, and the properties that the
    history still supports.

    ``known_broken`` are the properties that other histories have violated. They are trusted last,
    so that a correct response is not blamed for contradicting a wrong one. If the store is known to
    lose writes, any unobserved write may have been lost here too.
    """
    broken: dict[Property, Violation] = {}
    trusted = set(_BY_THEMSELVES)
    first = [prop for prop in Property if prop in _WRITTEN or prop not in known_broken]
    for prop in (*first, *(prop for prop in Property if prop not in first)):
        if prop in _BY_THEMSELVES or NEEDS.get(prop) in known_broken | broken.keys():
            continue
        try:
            history = list(_weaken(group, trusted | {prop}, known_broken - {prop}))
            found = shortest(history, is_thorough=is_thorough)
        except Undecided:
            continue
        if found is None:
            trusted.add(prop)
            continue
        broken[prop] = _with_original_ops(found, group)
        if prop is Property.KEPT:
            break  # a history with lost writes is no evidence for anything else
    return broken, trusted


def breaks_only_extras(group: list[Op]) -> bool:
    """Whether a non-linearizable history still keeps all of S3's promises. Raises: Undecided."""
    return find_culprit(list(_weaken(group, set(Property) - EXTRAS, frozenset()))) is None


def breaks_more(group: list[Op], broken: frozenset[Property]) -> bool:
    """Whether ``group`` is not linearizable even if ``broken`` is ignored. Raises: Undecided."""
    trusted = {prop for prop in Property if broken.isdisjoint({prop, NEEDS.get(prop)})}
    return find_culprit(list(_weaken(group, trusted, broken))) is not None


def contradicts_writes(ops: list[Op]) -> bool:
    """Whether the final reads contradict the acknowledged writes.

    The check includes the ordering that the other responses imply. Those are trusted later, so they
    would otherwise be blamed for a stale GET.
    """
    history = list(_weaken(ops, set(Property) - EXTRAS - {Property.GET}, frozenset()))
    try:
        return any(find_culprit(group) is not None for group in groups(history))
    except Undecided:
        return True


def is_plain(prop: Property, violation: Violation) -> bool:
    """Whether only responses of this property contradict the writes, so the blame is certain."""
    own = {prop, NEEDS.get(prop), Property.KEPT}
    return all(
        property_of(op) in own or (op.kind in WRITES and op.answer in ("ok", None))
        for op in violation.ops
    )


def find_plain(group: list[Op], prop: Property) -> Violation | None:
    """Return the shortest history in which only responses of ``prop`` contradict the writes."""
    trusted = {*_BY_THEMSELVES, *_WRITTEN, prop, NEEDS.get(prop, prop)}
    try:
        history = list(_weaken(group, trusted, frozenset()))
        # A thorough search over several keys can take minutes.
        found = shortest(history, is_thorough=prop not in EXTRAS)
    except Undecided:
        return None
    return None if found is None else _with_original_ops(found, group)


def _with_original_ops(found: Violation, group: list[Op]) -> Violation:
    """Return the violation with the original operations in place of the weakened ones."""
    original = {op.id: op for op in group}
    ids = dict.fromkeys(op.id for op in found.ops)
    culprit = original[found.culprit.id]
    right = found.right
    if culprit.kind is Kind.LIST and found.culprit.kind is Kind.GET:  # only one entry was checked
        others = {k: v for k, v in (culprit.listed or {}).items() if k != found.culprit.key}
        right = tuple(
            {**others, found.culprit.key: value} if isinstance(value, str) else others
            for value in right
        )
    if culprit.kind is not found.culprit.kind and property_of(culprit) is Property.MULTIPART:
        right = ()  # only one step of the operation was checked
    return Violation(ops=tuple(original[op_id] for op_id in ids), culprit=culprit, right=right)


def _weaken(
    group: list[Op], trusted: set[Property], known_broken: frozenset[Property]
) -> Iterator[Op]:
    """Keep only what is trusted: drop the other reads, and ignore the other conditions."""
    seen = noticed_values(replace(op, condition="", parts=()) for op in group)
    for op in group:
        for weaker in _weaker(op, group, trusted):
            if weaker.kind is Kind.DELETE:
                is_doubtful = Property.DELETED in known_broken or Property.DELETED not in trusted
            else:
                is_write = weaker.kind in (Kind.PUT, Kind.CONDITIONAL_PUT, Kind.COMPLETE)
                is_doubtful = Property.KEPT in known_broken and is_write and op.value not in seen
            yield replace(weaker, returned=None) if is_doubtful else weaker


def _weaker(op: Op, group: list[Op], trusted: set[Property]) -> Iterable[Op]:
    own = property_of(op)
    match op.kind:
        case Kind.PUT | Kind.DELETE:
            return [op]
        case Kind.GET | Kind.HEAD:
            return [op] if own in trusted else []
        case Kind.CONDITIONAL_PUT | Kind.CONDITIONAL_DELETE:
            if own in trusted:
                return [op]
            return _as_written(op, Kind.PUT if op.value else Kind.DELETE)
        case Kind.PART | Kind.PARTS | Kind.ABORT | Kind.COMPLETE:
            if Property.MULTIPART_AT_ONCE in trusted:
                return [op]
            made = _made_by_upload(op, group) if op.kind is Kind.COMPLETE else []
            return [*made, *(_upload_in_steps(op, group) if own in trusted else ())]
        case Kind.LIST:
            if Property.LIST_AT_ONCE in trusted:
                return [op]
            if Property.LIST not in trusted:
                return []
            listed = op.listed or {}
            return [
                replace(op, kind=Kind.GET, key=key, keys=(), listed=None, answer=listed.get(key))
                for key in op.keys
            ]
        case Kind.COPY:
            return [op] if Property.COPY_AT_ONCE in trusted else _copy_in_steps(op, group, trusted)


def _as_written(op: Op, kind: Kind) -> list[Op]:
    """Return a write without its condition, or nothing if it was refused."""
    if op.returned is not None and op.answer != "ok":
        return []
    return [replace(op, kind=kind, condition="", parts=(), upload="", answer="ok")]


def _made_by_upload(op: Op, group: list[Op]) -> list[Op]:
    """Return the object write of a CompleteMultipartUpload.

    A repeated request succeeds again and may write nothing (S3 API reference). It is certain only
    that one of the requests in flight had created the object by the first success.
    """
    made = _as_written(op, Kind.PUT)
    if not made or op.returned is None:
        return made
    same = [
        attempt for attempt in group
        if attempt.kind is Kind.COMPLETE and attempt.upload == op.upload
        and (attempt.returned is None or attempt.answer == "ok")
    ]  # fmt: skip
    first = min(attempt.returned for attempt in same if attempt.returned is not None)
    makers = [attempt for attempt in same if attempt.called < first]
    if op.returned > first or any(attempt.value != op.value for attempt in makers):
        return [replace(made[0], returned=None)]
    return [replace(made[0], called=min(attempt.called for attempt in makers))]


def _copy_in_steps(op: Op, group: list[Op], trusted: set[Property]) -> list[Op]:
    """Split a copy into a read of the source and an independent write of the destination."""
    read = replace(op, kind=Kind.GET, key=op.source, source="")
    if op.returned is None or op.answer == UNSEEN:
        choices = _copied(op, group)
        written = replace(op, kind=Kind.PUT, source="", answer="ok", choices=choices)
        return [written] if choices else []
    steps = [read] if Property.COPY in trusted else []
    if op.answer is not None:
        steps.append(replace(op, kind=Kind.PUT, source="", value=op.answer, answer="ok"))
    return steps


def _copied(op: Op, group: list[Op]) -> tuple[str, ...]:
    """Return the values that a copy may have written.

    These are the source's possible values that were later observed at the destination, and one
    unobserved value. That one represents all others, each of which would only double the search.
    """
    later = [
        request for request in group
        if request.returned is not None and request.returned > op.called
        and op.key in request.touched()
    ]  # fmt: skip
    possible = values_of(op.source, group)
    seen = noticed_values(later)
    return (*sorted(possible & seen), *sorted(possible - seen)[:1])


def _upload_in_steps(op: Op, group: list[Op]) -> list[Op]:
    """Split an upload operation into independent steps on the upload and on each part.

    The write of the object is modelled separately.
    """
    if op.kind is Kind.ABORT:
        return [op]
    if op.kind is Kind.PARTS and not op.listed:
        is_over = op.listed is None or _is_ending(op, group)
        return [replace(op, keys=())] if is_over else _reads(op, dict.fromkeys(op.keys))
    if op.kind is Kind.PARTS:
        return _reads(op, op.listed or {})
    if op.kind is Kind.PART:
        if op.returned is not None and op.answer != "ok":
            # A refused part shows only that the upload was closed.
            return [replace(op, kind=Kind.PARTS, key="", value="", answer=None)]
        part = replace(op, kind=Kind.PUT, upload="", answer="ok")
        return [part] if op.returned is None else [part, *_reads(op, {op.upload: None})]
    if op.condition and op.returned is not None and op.answer != "ok":
        return []
    # The object goes to a register that is never read, so this step affects only the upload.
    end = replace(op, key=f"{op.upload} as an object", condition="")
    if op.returned is None or op.answer != "ok":
        return [end if op.answer == "400" else replace(end, parts=())]
    is_repeated = any(
        request.kind is Kind.COMPLETE and request.upload == op.upload
        and request.answer in ("ok", None) and request is not op
        and request.called < (op.returned or 0.0)
        for request in group
    )  # fmt: skip
    named = {} if is_repeated else {part_name(op.upload, n): value for n, value in op.parts}
    return [replace(end, parts=()), *_reads(op, named)]


def _reads(op: Op, registers: Mapping[str, str | None]) -> list[Op]:
    plain = replace(
        op, kind=Kind.GET, keys=(), listed=None, value="", condition="", parts=(), upload=""
    )
    return [replace(plain, key=name, answer=value) for name, value in registers.items()]


def _is_ending(op: Op, group: list[Op]) -> bool:
    """Whether a request to complete or abort the upload was sent before ``op`` returned."""
    ends = (Kind.COMPLETE, Kind.ABORT)
    return any(
        request.kind in ends
        and request.upload == op.upload
        and request.called < (op.returned or 0.0)
        for request in group
    )
