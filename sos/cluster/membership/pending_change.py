"""Tracks the membership change in progress on the leader. Pure.

A request expires unless the client keeps repeating it. A removal still runs to completion once the
member is marked as leaving, because that mark is stored in the member list. ``rules`` decides each
step.
"""

from copy import replace
from typing import Final

from sos.base.timing.clock import Clock
from sos.catalog.schema.model import NodeId
from sos.cluster.membership.addresses import follow
from sos.cluster.membership.change_types import Action, Change, ChangeResponse, ChangeState
from sos.cluster.membership.promotion import LeaderView, ProposeList, Step, Wait
from sos.cluster.membership.role_change import demote_temporary_voter
from sos.cluster.membership.rules import evaluate_change
from sos.cluster.membership.verdicts import leaving_of, member_of

_EXPIRY_S: Final = 15.0  # Longer than an election plus a few lost requests.
_CLIENT_GONE_S: Final = 2.0  # A waiting client repeats its request twice a second.


class PendingChange:
    """The membership change in progress. The state is discarded when leadership changes."""

    def __init__(self, *, clock: Clock) -> None:
        self._clock = clock
        self._change: Change | None = None
        self._ended: Change | None = None  # Completed, but not yet reported to its client.
        self._requested_at = 0.0

    def ask(self, change: Change, situation: LeaderView) -> ChangeResponse:
        """Accept or refuse ``change``, or report its progress."""
        now = self._clock.monotonic()
        blocker = self._blocking_change(change, situation, now)
        if blocker is not None:
            return ChangeResponse(state=ChangeState.REFUSED, reason=blocker)
        answer = evaluate_change(change, situation).answer
        if answer.state is ChangeState.WORKING:
            self._change = change
            self._ended = None
            self._requested_at = now
        elif change == self._change:
            self._change = None
        elif change == self._ended and now - self._requested_at <= _EXPIRY_S:
            self._ended = None
        elif answer.state is ChangeState.DONE:
            return replace(answer, state=ChangeState.ALREADY)
        return answer

    def next_step(self, situation: LeaderView) -> Step | None:
        """Return the leader's next step, or None if there is nothing to do.

        An address correction takes priority over waiting, because the change may be waiting for
        blobs from a member whose listed ports are wrong. The demotion of a temporary voter also
        takes priority over waiting.
        """
        change = self._desired(situation)
        verdict = None if change is None else evaluate_change(change, situation)
        if self._change and verdict and verdict.answer.state is ChangeState.DONE:
            # Stop tracking the change now. Its client may have exited, and another node may soon
            # reuse the name.
            self._ended = self._change
            self._change = None
        step = None if verdict is None else verdict.step
        if (
            _starts_removal(step, situation)
            and self._clock.monotonic() - self._requested_at > _CLIENT_GONE_S
        ):
            # The client may have been interrupted. Do not mark the member as leaving, because the
            # removal would then run to its end without the client.
            step = None
        if step is None or isinstance(step, Wait):
            return follow(situation) or demote_temporary_voter(situation) or step
        return step

    def learners(self, situation: LeaderView) -> frozenset[NodeId]:
        """Return the candidate that is being added, which receives the log before it votes."""
        expected = self.expected(situation)
        return frozenset(
            node
            for node, candidate in situation.candidates.items()
            if expected.get(candidate.name) == candidate.address
            and candidate.level >= situation.level
        )

    def expected(self, situation: LeaderView) -> dict[str, str]:
        """Return the node that is being added, as a mapping from its name to its address."""
        change = self._desired(situation)
        if change is None or change.action not in (Action.ADD, Action.REPLACE):
            return {}
        name = change.new if change.action is Action.REPLACE else change.name
        return {} if member_of(situation, name) is not None else {name: change.address}

    @property
    def member_to_remove(self) -> str | None:
        """The name of the member whose removal is requested, if any."""
        change = self._change
        return change.name if change and change.action in (Action.REMOVE, Action.REPLACE) else None

    @property
    def is_waited_for(self) -> bool:
        """Whether a client is currently waiting for the change."""
        return (
            self._change is not None
            and self._clock.monotonic() - self._requested_at <= _CLIENT_GONE_S
        )

    def reset(self) -> None:
        """Discard the change when leadership ends. The client repeats it at the next leader."""
        self._change = self._ended = None

    def _desired(self, situation: LeaderView) -> Change | None:
        """Return the requested change until it expires, or else the removal of a leaving member."""
        if self._change is not None and self._clock.monotonic() - self._requested_at > _EXPIRY_S:
            self._change = None
        if self._change is not None:
            return self._change
        leaving = leaving_of(situation)
        return None if leaving is None else Change(action=Action.REMOVE, name=leaving.name)

    def _blocking_change(self, change: Change, situation: LeaderView, now: float) -> str | None:
        """Describe the other change that blocks ``change``, or return None if it may proceed."""
        current = self._desired(situation)
        leaving = leaving_of(situation)
        if current is None or current == change:
            return None
        answer = evaluate_change(current, situation).answer
        state = answer.state
        is_marked = leaving is not None and current.name == leaving.name
        if state is ChangeState.DONE or (state is ChangeState.REFUSED and not is_marked):
            # The other change has ended. Its client may have learned that from the removed node.
            return None
        silent_s = now - self._requested_at if self._change is not None else _EXPIRY_S
        is_stuck = answer.needs_operator and not is_marked
        if is_stuck and silent_s > _CLIENT_GONE_S:
            return None  # The other client has given up, and this may be its corrected request.
        targets_leaving_member = leaving is not None and change.name == leaving.name
        if (
            targets_leaving_member
            and change.action is not Action.MOVE
            and silent_s > _CLIENT_GONE_S
        ):
            return None  # Any command about the leaving member may continue or cancel its removal.
        if leaving is not None and self._change is None:
            return (
                f"a change is under way: {current}; `sos member add "
                f"{leaving.name}={leaving.address}` "
                "cancels it"
            )
        expiry_s = _CLIENT_GONE_S if is_stuck else _EXPIRY_S
        expires = (
            f"; it expires {expiry_s:.0f} s after its command ended" if leaving is None else ""
        )
        return f"a change is under way: {current}{expires}"


def _starts_removal(step: Step | None, situation: LeaderView) -> bool:
    """Return whether ``step`` starts a removal by marking a member as leaving."""
    if not isinstance(step, ProposeList) or leaving_of(situation) is not None:
        return False
    return any(member.leaving for member in step.members.members)
