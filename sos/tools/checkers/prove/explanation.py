"""Explains a violation: the operations, their responses, and the responses that were allowed."""

from collections.abc import Mapping, Sequence

from msgspec import Struct

from sos.tools.checkers.prove.history import ANY, NONE, READS, UNMET, UNSEEN, Kind, Op
from sos.tools.checkers.prove.minimize import ExpectedResult
from sos.tools.checkers.prove.verdict import Finding

_VERBS = {
    Kind.PUT: "PUT",
    Kind.CONDITIONAL_PUT: "PUT",
    Kind.GET: "GET",
    Kind.HEAD: "HEAD",
    Kind.DELETE: "DELETE",
    Kind.CONDITIONAL_DELETE: "DELETE",
    Kind.LIST: "LIST",
    Kind.COPY: "COPY",
    Kind.PART: "UploadPart",
    Kind.PARTS: "ListParts",
    Kind.COMPLETE: "Complete upload",
    Kind.ABORT: "Abort upload",
}
_ANSWERS = {
    "ok": "success",
    "404": "404 (not found)",
    "412": "412 (condition does not hold)",
    "400": "400 (parts do not match)",
    UNMET: "refused (condition does not hold)",
    "refused": "refused",
    UNSEEN: "success",
}


class Line(Struct, frozen=True, kw_only=True):
    """One operation. Times are seconds since the first call. ``stop`` is None if unanswered."""

    start: float
    stop: float | None
    who: str
    through: str
    what: str
    answer: str
    is_culprit: bool
    is_read: bool


class Explanation(Struct, frozen=True, kw_only=True):
    """A violation in words: a short summary, and the operations in call order."""

    summary: str
    lines: tuple[Line, ...]


def explain_finding(finding: Finding) -> Explanation:
    """Describe a finding. Values are named A, B, ... in the order in which they were written."""
    violation = finding.violation
    names = _Names(violation.ops)
    begin = min(op.called for op in violation.ops)
    culprit = violation.culprit
    lines = tuple(
        Line(
            start=op.called - begin,
            stop=None if op.returned is None else op.returned - begin,
            who=op.client,
            through=op.node.removeprefix("http://").removeprefix("https://"),
            what=_what(op, names),
            answer=_culprit_response(finding, names) if op is culprit else _answer(op, names),
            is_culprit=op is culprit,
            is_read=op.kind in READS,
        )
        for op in sorted(violation.ops, key=lambda op: op.called)
    )
    summary = _summary(finding, names)
    return Explanation(summary=summary, lines=lines)


def _summary(finding: Finding, names: _Names) -> str:
    violation = finding.violation
    culprit = finding.violation.culprit
    request = _what(culprit, names)
    response = _culprit_response(finding, names)
    text = f"{culprit.client.capitalize()} sent {request} and received: {response}."
    if violation.right:
        right = [
            names.translate(_describe_response(culprit, allowed, names))
            for allowed in violation.right[:3]
        ]
        text += f" Expected: {' or '.join(right)}."
    others = [op for op in violation.ops if op is not culprit and op.kind not in READS]
    last = max(others, key=lambda op: op.returned or op.called, default=None)
    if last is not None and last.returned is not None and last.returned < culprit.called:
        quiet = culprit.called - last.returned
        waited = f"{quiet:.1f} s" if quiet >= 1 else f"{quiet * 1000:.0f} ms"
        text += f" The last write ({_what(last, names)}) had returned {waited} earlier."
    return text


def _culprit_response(finding: Finding, names: _Names) -> str:
    return names.translate(finding.note) or _answer(finding.violation.culprit, names)


class _Names:
    """Assigns letters to values, and shortens keys."""

    def __init__(self, ops: Sequence[Op]) -> None:
        written = dict.fromkeys(
            op.value for op in sorted(ops, key=lambda op: op.called) if op.value
        )
        self._letters = {value: _letter(at) for at, value in enumerate(written)}

    def value(self, value: str | None) -> str:
        return "nothing" if value is None else self._letters.get(value, value)

    def key(self, key: str) -> str:
        """Return the last path segment. All keys of a history share the rest."""
        return key.rpartition("/")[2]

    def translate(self, text: str) -> str:
        """Replace the values in ``text`` with their letters."""
        return " ".join(self._letters.get(word, word) for word in text.split(" "))


def _letter(at: int) -> str:
    return chr(65 + at % 26) + (str(at // 26) if at >= 26 else "")


def _what(op: Op, names: _Names) -> str:
    verb = _VERBS[op.kind]
    match op.kind:
        case Kind.LIST:
            text = verb
        case Kind.COPY:
            text = f"{verb} {names.key(op.source)} to {names.key(op.key)}"
        case Kind.PART:
            text = f"{verb} {op.key.rpartition('#')[2]} = {names.value(op.value)}"
        case Kind.PARTS | Kind.ABORT:
            text = verb
        case _:
            text = f"{verb} {names.key(op.key)}"
            if op.value:
                text += f" = {names.value(op.value)}"
    if op.condition:
        text += f", {_condition(op.condition, names)}"
    return text


def _condition(condition: str, names: _Names) -> str:
    if condition == NONE:
        return "If-None-Match: *"
    return f"If-Match: {'*' if condition == ANY else names.value(condition)}"


def _answer(op: Op, names: _Names) -> str:
    if op.returned is None:
        return "no response"
    return _describe_response(
        op, op.listed if op.kind in (Kind.LIST, Kind.PARTS) else op.answer, names
    )


def _describe_response(op: Op, answer: ExpectedResult | Mapping[str, str], names: _Names) -> str:
    if op.kind in (Kind.LIST, Kind.PARTS):
        if not isinstance(answer, Mapping):
            return _ANSWERS["404"]
        rows = [f"{names.key(key)} = {names.value(value)}" for key, value in sorted(answer.items())]
        return f"{{{', '.join(rows)}}}" if rows else "no keys"
    assert not isinstance(answer, Mapping)
    if answer in _ANSWERS:
        return _ANSWERS[answer]
    if op.kind in (Kind.GET, Kind.HEAD, Kind.COPY):
        return _ANSWERS["404"] if answer is None else names.value(answer)
    return str(answer)
