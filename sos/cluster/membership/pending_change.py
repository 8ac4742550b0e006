"""The member change that is under way, at whoever leads. A request lapses when nobody repeats it. Pure.

A member that is marked as leaving is carried through all the same, for the mark stands in the list
(protocols.md 3.6). The rules are in ``change_rules``.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from sos.base.clock import Clock
from sos.catalog.schema.model import NodeId
from sos.cluster.membership.addresses import follow
from sos.cluster.membership.change_types import Action, Change, ChangeAnswer, ChangeState
from sos.cluster.membership.promotion import ProposeList, Situation, Step, Wait
from sos.cluster.membership.rules import judge, leaving_of, member_of

_LAPSE_S: Final = 15.0  # longer than an election and a few questions that got lost
_LET_GO_S: Final = 2.0  # who waits for a change repeats it twice a second


class Changes:
    """The change that is under way, at whoever leads; forgotten with the leadership."""

    def __init__(self, *, clock: Clock) -> None:
        self._clock = clock
        self._change: Change | None = None
        self._ended: Change | None = None  # done, and its command was not told yet
        self._asked_at = 0.0

    def ask(self, change: Change, situation: Situation) -> ChangeAnswer:
        """Take ``change``, or say why not, or where it is."""
        now = self._clock.monotonic()
        busy = self._in_the_way(change, situation, now)
        if busy is not None:
            return ChangeAnswer(state=ChangeState.REFUSED, reason=busy)
        answer = judge(change, situation).answer
        if answer.state is ChangeState.WORKING:
            self._change, self._ended, self._asked_at = change, None, now
        elif change == self._change:
            self._change = None
        elif change == self._ended and now - self._asked_at <= _LAPSE_S:
            self._ended = None
        elif answer.state is ChangeState.DONE:
            return replace(answer, state=ChangeState.ALREADY)
        return answer

    def next_step(self, situation: Situation) -> Step | None:
        """What the leader does next; None when there is nothing to do.

        Whoever waits for a change may wait for blobs from a member whose ports the list has wrong.
        """
        change = self._wanted(situation)
        verdict = None if change is None else judge(change, situation)
        if self._change and verdict and verdict.answer.state is ChangeState.DONE:
            # Its command may be gone, and the name may soon be that of another node.
            self._change, self._ended = None, self._change
        step = None if verdict is None else verdict.step
        if _marks(step, situation) and self._clock.monotonic() - self._asked_at > _LET_GO_S:
            step = None  # its command may have been interrupted, and a mark is carried through
        return (follow(situation) or step) if step is None or isinstance(step, Wait) else step

    def learners(self, situation: Situation) -> frozenset[NodeId]:
        """The newcomer that is to be added: it is fed before it votes."""
        expected = self.expected(situation)
        return frozenset(
            node
            for node, newcomer in situation.newcomers.items()
            if expected.get(newcomer.name) == newcomer.address and newcomer.level >= situation.level
        )

    def expected(self, situation: Situation) -> dict[str, str]:
        """Address by name of the node that is to be added."""
        change = self._wanted(situation)
        if change is None or change.action not in (Action.ADD, Action.REPLACE):
            return {}
        name = change.new if change.action is Action.REPLACE else change.name
        return {} if member_of(situation, name) is not None else {name: change.address}

    @property
    def leaver(self) -> str | None:
        """The name of the member whose removal somebody asks for."""
        change = self._change
        return change.name if change and change.action in (Action.REMOVE, Action.REPLACE) else None

    @property
    def is_waited_for(self) -> bool:
        """Whether a command asks for it now."""
        return self._change is not None and self._clock.monotonic() - self._asked_at <= _LET_GO_S

    def reset(self) -> None:
        """This node leads no more: who asked asks the next leader."""
        self._change = self._ended = None

    def _wanted(self, situation: Situation) -> Change | None:
        if self._change is not None and self._clock.monotonic() - self._asked_at > _LAPSE_S:
            self._change = None
        if self._change is not None:
            return self._change
        leaving = leaving_of(situation)
        return None if leaving is None else Change(action=Action.REMOVE, name=leaving.name)

    def _in_the_way(self, change: Change, situation: Situation, now: float) -> str | None:
        """Which other change is under way; None if ``change`` may begin or go on."""
        current = self._wanted(situation)
        leaving = leaving_of(situation)
        if current is None or current == change:
            return None
        answer = judge(current, situation).answer
        state = answer.state
        is_marked = leaving is not None and current.name == leaving.name
        if state is ChangeState.DONE or (state is ChangeState.REFUSED and not is_marked):
            return None  # it is over; whoever asked for it was perhaps told so by the node that it removed
        silent_s = now - self._asked_at if self._change is not None else _LAPSE_S
        is_stuck = answer.needs_person and not is_marked
        if is_stuck and silent_s > _LET_GO_S:
            return None  # its command gave up, and this may be the corrected one
        is_about_it = leaving is not None and change.name == leaving.name
        if is_about_it and change.action is not Action.MOVE and silent_s > _LET_GO_S:
            return None  # a removal goes on by any command that means it, or is taken back
        if leaving is not None and self._change is None:
            return (
                f"a change is under way: {current}; `sos member add {leaving.name}={leaving.address}` "
                "takes it back"
            )
        lapse_s = _LET_GO_S if is_stuck else _LAPSE_S
        lapses = f"; it lapses {lapse_s:.0f} s after its command ended" if leaving is None else ""
        return f"a change is under way: {current}{lapses}"


def _marks(step: Step | None, situation: Situation) -> bool:
    """Whether a removal begins with ``step``."""
    if not isinstance(step, ProposeList) or leaving_of(situation) is not None:
        return False
    return any(member.leaving for member in step.members.members)
