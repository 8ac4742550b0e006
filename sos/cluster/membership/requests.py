"""Member changes between a person and the leader: any node takes one, asks the leader, and passes the answer on."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final, Protocol

from sos.base.packing import pack
from sos.catalog.schema.model import NodeId
from sos.cluster.membership.change_types import (
    Action,
    BadChange,
    Change,
    ChangeAnswer,
    ChangeState,
    parse_change,
)
from sos.cluster.membership.pending_change import Changes
from sos.cluster.membership.promotion import Situation
from sos.cluster.messages import AppKind, AppRefused, known_fields
from sos.config.model import parse_address
from sos.net.resolver import Resolved, Resolver
from sos.raft.members import MemberList
from sos.raft.transport.identity_probe import UNTOLD

_ANSWER_S_MAX: Final = 5.0  # a barrier may wait for an election
_LOOK_UP_S_MAX: Final = 3.0
_WAITING_MAX: Final = 256
_TEXT_CHARS_MAX: Final = 1000
_NO_LEADER: Final = ChangeAnswer(
    state=ChangeState.UNKNOWN,
    reason="no leader that a majority follows answers: start the members that `sos status` shows as not reachable, "
    "and make room on those that are full",
)
_REVOKED: Final = ChangeAnswer(
    state=ChangeState.REFUSED,
    reason="the root key that signed this request is revoked: use the current one, or make a new "
    "one with `sos key rotate-root`",
)


class Raft(Protocol):
    """What is needed of ``sos.raft.node.RaftNode``."""

    @property
    def is_leader(self) -> bool: ...

    @property
    def leader(self) -> str | None: ...

    def send_app(self, peer: str, payload: bytes, /) -> bool: ...


Barrier = Callable[[Callable[[int | None], None]], None]
Answered = Callable[[ChangeAnswer], None]


class ChangeRequests:
    """Of one core. ``situation`` is asked only while this node leads."""

    def __init__(
        self,
        raft: Raft,
        changes: Changes,
        *,
        barrier: Barrier,
        situation: Callable[[], Situation],
        removed: Callable[[], NodeId | None],
        told_leader: Callable[[], NodeId | None] = lambda: None,
        running: Callable[[], MemberList],
        who_answers: Callable[[Resolved], Awaitable[str | None]],
        is_valid_root: Callable[[str], bool] = lambda _: True,
    ) -> None:
        """``removed``: this node's own id once it was removed: it has no leader that could say so.

        ``told_leader``: who says that it leads, for a node that is no member: nobody sends it the log.
        ``running``: the members that this node hears. ``who_answers``: as ``NodeTransport.who_answers``.
        """
        self._raft = raft
        self._changes = changes
        self._barrier = barrier
        self._situation = situation
        self._removed = removed
        self._told_leader = told_leader
        self._running = running
        self._who_answers = who_answers
        self._waiting: dict[int, Answered] = {}
        self._count = 0
        # Asked on the leader: the node that took the request may not know of a revocation.
        self._is_valid_root = is_valid_root

    async def ask(self, document: object, access_key: str = "") -> dict[str, Any]:
        """What the leader says of a change, as the admin listener tells it. Raises: ValueError.

        ``access_key``: the root key that signed the request.
        """
        change = parse_change(document)
        answer = self._own_end(change) or await self._nowhere(change)
        answer = answer or await self._ask_leader(change, access_key)
        # It may have come meanwhile, with the end of every link.
        answer = self._own_end(change) or answer
        return {
            "state": answer.state.value,
            "reason": answer.reason,
            "step": answer.step,
            "progress": dict(answer.progress),
            "eta_s": answer.eta_s,
            "needs_person": answer.needs_person,
        }

    def end(self) -> None:
        """This node was removed: nobody answers what it has asked."""
        for answered in list(self._waiting.values()):
            answered(_NO_LEADER)

    def _own_end(self, change: Change) -> ChangeAnswer | None:
        """Done, where a change was to end with this node's removal, and did."""
        removed = self._removed()
        if removed is None or change.name != removed.partition("@")[0]:
            return None
        if change.action not in (Action.REMOVE, Action.REPLACE):
            return None
        return ChangeAnswer(state=ChangeState.DONE, reason=f"{change.name} is no member")

    async def _nowhere(self, change: Change) -> ChangeAnswer | None:
        """A refusal, where a member would move to a host without an address. Who is added is dialed, and that tells it."""
        if change.action is not Action.MOVE:
            return None
        address = parse_address(change.address)
        reason: str | None
        try:
            async with asyncio.timeout(_LOOK_UP_S_MAX):
                found = await Resolver(address.host, address.port).addresses(
                    asyncio.get_running_loop()
                )
        except TimeoutError:
            reason = f"{address.host} has no address: nobody answered within {_LOOK_UP_S_MAX:.0f} s"
        except OSError as error:
            reason = str(error)
        else:
            reason = await self._not_there(change, found)
        return None if reason is None else ChangeAnswer(state=ChangeState.REFUSED, reason=reason)

    async def _not_there(self, change: Change, found: Resolved) -> str | None:
        """One that runs must answer there: the others would send it no blob any more. Of one that does not, nobody can tell."""
        member = next((one for one in self._running().members if one.name == change.name), None)
        if member is None or member.address == change.address:
            return None
        node = await self._who_answers(found)
        if node in (member.node, UNTOLD):
            return None
        who = "nothing" if node is None else node or "something that is no node of this cluster"
        return (
            f"{change.name} runs, and {who} answers at {change.address}: correct the address, or first start "
            f"{change.name} again with --listen {change.address}"
        )

    async def _ask_leader(self, change: Change, access_key: str) -> ChangeAnswer:
        if len(self._waiting) >= _WAITING_MAX:
            return _NO_LEADER
        done: asyncio.Future[ChangeAnswer] = asyncio.get_running_loop().create_future()

        def answered(answer: ChangeAnswer) -> None:
            if not done.done():
                done.set_result(answer)

        self._count += 1
        number = self._count
        if self._raft.is_leader:
            self._decide(change, access_key, answered)
        else:
            self._waiting[number] = answered
            request = _encode_request(number, change, access_key)
            leaders = (self._raft.leader, self._told_leader())
            if not any(leader and self._raft.send_app(leader, request) for leader in leaders):
                answered(_NO_LEADER)
        try:
            async with asyncio.timeout(_ANSWER_S_MAX):
                return await done
        except TimeoutError:
            return _NO_LEADER
        finally:
            self._waiting.pop(number, None)

    def _decide(self, change: Change, access_key: str, answered: Answered) -> None:
        """After a barrier: a leader that was cut off knows an old list (protocols.md 3.2)."""

        def passed(index: int | None) -> None:
            if index is None or not self._raft.is_leader:
                answered(_NO_LEADER)
            elif not self._is_valid_root(access_key):
                answered(_REVOKED)
            else:
                answered(self._changes.ask(change, self._situation()))

        self._barrier(passed)

    # --- what peers say ---------------------------------------------------------------------------
    def take(self, peer: NodeId, kind: AppKind, fields: Sequence[Any]) -> None:
        """A request of another node, or the leader's answer to one of ours. Raises: AppRefused."""
        if kind is AppKind.MEMBER_REQUEST:
            number, change, access_key = _check_request(fields)
            if self._raft.is_leader:
                self._decide(
                    change,
                    access_key,
                    lambda answer: self._send(peer, _encode_answer(number, answer)),
                )
            else:
                self._send(peer, _encode_answer(number, _NO_LEADER))
        else:
            number, answer = _check_answer(fields)
            answered = self._waiting.get(number)
            if answered is not None:
                answered(answer)

    def _send(self, peer: NodeId, payload: bytes) -> None:
        self._raft.send_app(peer, payload)


# --- on the wire --------------------------------------------------------------------------------------
def _encode_request(number: int, change: Change, access_key: str) -> bytes:
    fields = [number, change.action.value, change.name, change.address, change.new]
    added = [change.lost, access_key]  # fields that older releases do not know
    return pack([int(AppKind.MEMBER_REQUEST), *fields, *added])


def _check_request(fields: Sequence[Any]) -> tuple[int, Change, str]:
    """Raises: AppRefused."""
    known = known_fields(fields, (int, str, str, str, str), "a member change")
    number, action, name, address, new = known
    added = fields[len(known) :]
    lost = added[0] if added else 0
    access_key = added[1] if len(added) > 1 else ""
    if not isinstance(access_key, str):
        raise AppRefused("invalid member change: the access key is not a string")
    document = {"action": action, "name": name, "address": address, "new": new, "lost": lost}
    try:
        return number, parse_change(document), access_key
    except BadChange as error:
        raise AppRefused(str(error)) from error


def _encode_answer(number: int, answer: ChangeAnswer) -> bytes:
    eta_ms = -1 if answer.eta_s is None else round(answer.eta_s * 1000)
    fields = [number, answer.state.value, answer.reason, answer.step, dict(answer.progress), eta_ms]
    return pack([int(AppKind.MEMBER_ANSWER), *fields, answer.needs_person])


def _check_answer(fields: Sequence[Any]) -> tuple[int, ChangeAnswer]:
    """Raises: AppRefused."""
    kinds = (int, str, str, str, dict, int)
    known = known_fields(fields, kinds, "an answer to a member change")
    number, state, reason, step, progress, eta_ms = known
    added = fields[len(known) :]  # older releases send none
    if not all(type(key) is str and type(count) is int for key, count in progress.items()):
        raise AppRefused("progress is counts by name")
    if state not in {one.value for one in ChangeState} or len(reason + step) > _TEXT_CHARS_MAX:
        raise AppRefused("not an answer to a member change")
    return number, ChangeAnswer(
        state=ChangeState(state),
        reason=reason,
        step=step,
        progress=progress,
        eta_s=None if eta_ms < 0 else eta_ms / 1000,
        needs_person=bool(added) and added[0] is True,
    )
