"""The sequential model of S3: compare-and-swap registers, and uploads that close once. Pure."""

from collections.abc import Callable, Mapping

from sos.tools.checkers.prove.history import ANY, NONE, READS, UNMET, UNSEEN, Kind, Op, part_name

State = tuple[str | None, ...]
Step = Callable[[State], State | None]  # returns None if the operation is impossible in the state

REFUSALS = frozenset({"412", "404", "400", UNMET})
COMPLETED = "completed"  # the value of an upload's register, which is None while it is open
_ABORTED = "aborted"


def verdict(condition: str, current: str | None) -> str:
    """Return S3's response to a conditional write or delete in a state.

    See the S3 User Guide on conditional writes and conditional deletes.
    """
    if condition == NONE:
        return "ok" if current is None else "412"
    if current is None:
        return "404"
    return "ok" if condition in (ANY, current) else "412"


def changes_nothing(op: Op) -> bool:
    """Whether the operation certainly left the state unchanged."""
    if op.returned is None:
        return False
    if op.kind in READS:
        return True
    if op.kind is Kind.COPY:
        return op.answer is None
    return op.answer in REFUSALS


def step_for(op: Op, index: Mapping[str, int]) -> Step:
    """Return the operation as a state transition. ``index`` gives each register's position."""
    if op.kind in (Kind.LIST, Kind.PARTS):
        return _listing(op, index)
    if op.kind in (Kind.PART, Kind.COMPLETE, Kind.ABORT):
        return _upload_step(op, index)
    at = index[op.key]
    if op.kind is Kind.PUT:
        return lambda s: _put(s, at, op.value)
    if op.kind is Kind.DELETE:
        if changes_nothing(op):  # some stores answer 404 where S3 answers 204
            return lambda s: s if s[at] is None else None
        return lambda s: _put(s, at, None)
    if op.kind in (Kind.GET, Kind.HEAD):
        return lambda s: s if s[at] == op.answer else None
    if op.kind is Kind.COPY:
        return _copy(op, at, index[op.source])
    value = op.value if op.kind is Kind.CONDITIONAL_PUT else None
    if op.returned is None:
        return lambda s: _put(s, at, value) if verdict(op.condition, s[at]) == "ok" else s
    if op.answer == "ok":
        fitting = ("ok", "404") if op.is_absent_ok else ("ok",)
        return lambda s: _put(s, at, value) if verdict(op.condition, s[at]) in fitting else None
    if op.answer == UNMET:
        return lambda s: s if verdict(op.condition, s[at]) != "ok" else None
    return lambda s: s if verdict(op.condition, s[at]) == op.answer else None


def _put(state: State, at: int, value: str | None) -> State:
    return state if state[at] == value else (*state[:at], value, *state[at + 1 :])


def _copy(op: Op, at: int, source: int) -> Step:
    if op.returned is None:
        return lambda s: s if s[source] is None else _put(s, at, s[source])
    if op.answer == UNSEEN:
        return lambda s: None if s[source] is None else _put(s, at, s[source])
    if op.answer is None:
        return lambda s: s if s[source] is None else None
    return lambda s: _put(s, at, s[source]) if s[source] == op.answer else None


def _listing(op: Op, index: Mapping[str, int]) -> Step:
    """Read all entries atomically.

    A closed upload lists as 404 or as empty (S3 API reference, AbortMultipartUpload).
    """
    listed = op.listed or {}
    expected = [(index[key], listed.get(key)) for key in op.keys]
    if op.kind is Kind.LIST:
        return lambda s: s if all(s[at] == value for at, value in expected) else None
    upload = index[op.upload]

    def step(state: State) -> State | None:
        if state[upload] is not None:
            return None if listed else state
        is_right = op.listed is not None and all(state[at] == value for at, value in expected)
        return state if is_right else None

    return step


def _upload_step(op: Op, index: Mapping[str, int]) -> Step:
    """Model an upload operation. On a closed upload, S3 may repeat its response or answer 404."""
    upload = index[op.upload]
    is_unknown = op.returned is None
    if op.kind is Kind.COMPLETE:
        return _complete(op, index)

    def step(state: State) -> State | None:
        is_open = state[upload] is None
        if not is_open:
            may_succeed = op.kind is Kind.ABORT
            return state if is_unknown or op.answer == "404" or may_succeed else None
        if op.answer == "404" and not is_unknown:
            return None
        if op.kind is Kind.ABORT:
            return _put(state, upload, _ABORTED)
        return _put(state, index[op.key], op.value)

    return step


def _complete(op: Op, index: Mapping[str, int]) -> Step:
    upload = index[op.upload]
    key = index[op.key]
    named = [(index[part_name(op.upload, number)], value) for number, value in op.parts]

    def step(state: State) -> State | None:
        if state[upload] is not None:
            again = op.answer == "ok" and state[upload] == COMPLETED
            is_refused = op.answer in ("404", "400")  # the upload's parts are gone too
            return state if op.returned is None or again or is_refused else None
        right = "ok"
        if any(state[at] != value for at, value in named):
            right = "400"
        elif op.condition:
            right = verdict(op.condition, state[key])
        if op.returned is not None and right != op.answer:
            return None
        if right != "ok":
            return state
        return _put(_put(state, upload, COMPLETED), key, op.value)

    return step
