"""Forwards membership change requests from any node to the leader, and relays the response."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, Final

from msgspec.structs import asdict

from sos.base.names.node_id import name_of
from sos.catalog.schema.model import NodeId
from sos.cluster.membership.change_types import (
    Action,
    BadChange,
    Change,
    ChangeResponse,
    ChangeState,
    parse_change,
)
from sos.cluster.membership.pending_change import PendingChange
from sos.cluster.membership.promotion import LeaderView
from sos.cluster.peers.messages import InvalidMessage, MemberAnswer, MemberRequest
from sos.net.address import parse_address
from sos.net.resolver import Resolved, Resolver
from sos.raft.member_list import MemberList
from sos.raft.node import RaftNode

_RESPONSE_S_MAX: Final = 5.0  # The read barrier may have to wait for an election.
_LOOK_UP_S_MAX: Final = 3.0
_WAITING_MAX: Final = 256
_TEXT_CHARS_MAX: Final = 1000
_NO_LEADER: Final = ChangeResponse(
    state=ChangeState.UNKNOWN,
    reason="no leader that a majority follows answers: start the members that `sos status` shows "
    "as not reachable, and free disk space on those that are full",
)
_REVOKED: Final = ChangeResponse(
    state=ChangeState.REFUSED,
    reason="the root key that signed this request is revoked: use the current one, or make a new "
    "one with `sos key rotate-root`",
)


Barrier = Callable[[Callable[[int | None], None]], None]
Answered = Callable[[ChangeResponse], None]


class ChangeRequests:
    """Handles one core's change requests. ``situation`` is called only on the leader."""

    def __init__(
        self,
        raft: RaftNode,
        changes: PendingChange,
        *,
        barrier: Barrier,
        situation: Callable[[], LeaderView],
        removed: Callable[[], NodeId | None],
        claimed_leader: Callable[[], NodeId | None] = lambda: None,
        running: Callable[[], MemberList],
        probe_identity: Callable[[Resolved], Awaitable[str | None]],
        is_valid_root: Callable[[str], bool] = lambda _: True,
    ) -> None:
        """Create the handler.

        - ``removed``: this node's id if it was removed. No leader answers a removed node.
        - ``claimed_leader``: the peer that claims to lead. A non-member needs this, because it
          receives no log.
        - ``running``: the members that are connected to this node.
        - ``probe_identity``: see ``NodeTransport.probe_identity``.
        """
        self._raft = raft
        self._changes = changes
        self._barrier = barrier
        self._situation = situation
        self._removed = removed
        self._claimed_leader = claimed_leader
        self._running = running
        self._probe_identity = probe_identity
        self._waiting: dict[int, Answered] = {}
        self._count = 0
        # The leader checks the root key, because the node that received the request may not know
        # yet that the key was revoked.
        self._is_valid_root = is_valid_root

    async def ask(self, document: object, access_key: str) -> dict[str, Any]:
        """Submit a change, and return the leader's response as the admin API's JSON document.

        ``access_key`` is the root key that signed the request. Raises: ValueError.
        """
        change = parse_change(document)
        answer = self._own_removal(change) or await self._check_move_target(change)
        answer = answer or await self._ask_leader(change, access_key)
        # This node may have been removed meanwhile, which closes every connection.
        answer = self._own_removal(change) or answer
        return {
            "state": answer.state.value,
            "reason": answer.reason,
            "step": answer.step,
            "progress": dict(answer.progress),
            "eta_s": answer.eta_s,
            "needs_person": answer.needs_operator,
        }

    def end(self) -> None:
        """Fail the pending requests, because this node was removed and will get no responses."""
        for answered in list(self._waiting.values()):
            answered(_NO_LEADER)

    def _own_removal(self, change: Change) -> ChangeResponse | None:
        """Return DONE if ``change`` removes this node and the removal has happened."""
        removed = self._removed()
        if removed is None or change.name != name_of(removed):
            return None
        if change.action not in (Action.REMOVE, Action.REPLACE):
            return None
        return ChangeResponse(state=ChangeState.DONE, reason=f"{change.name} is not a member")

    async def _check_move_target(self, change: Change) -> ChangeResponse | None:
        """Return a refusal if ``change`` moves a member to an unusable address.

        An addition needs no such check, because the leader dials the new node.
        """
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
            reason = (
                f"{address.host} has no address: the lookup got no response within "
                f"{_LOOK_UP_S_MAX:.0f} s"
            )
        except OSError as error:
            reason = str(error)
        else:
            reason = await self._probe_move_target(change, found)
        return None if reason is None else ChangeResponse(state=ChangeState.REFUSED, reason=reason)

    async def _probe_move_target(self, change: Change, resolved: Resolved) -> str | None:
        """Return why a running member cannot be moved to ``resolved``, or None.

        The member must respond there, or it would receive no more blobs. The address of a stopped
        member cannot be checked.
        """
        member = next(
            (running for running in self._running().members if running.name == change.name), None
        )
        if member is None or member.address == change.address:
            return None
        node = await self._probe_identity(resolved)
        if node == member.node:
            return None
        responder = (
            "nothing" if node is None else node or "something that is no node of this cluster"
        )
        return (
            f"{change.name} runs, and {responder} answers at {change.address}: correct the "
            f"address, or first start {change.name} again with --listen {change.address}"
        )

    async def _ask_leader(self, change: Change, access_key: str) -> ChangeResponse:
        if len(self._waiting) >= _WAITING_MAX:
            return _NO_LEADER
        done: asyncio.Future[ChangeResponse] = asyncio.get_running_loop().create_future()

        def answered(answer: ChangeResponse) -> None:
            if not done.done():
                done.set_result(answer)

        self._count += 1
        number = self._count
        if self._raft.is_leader:
            self._decide(change, access_key, answered)
        else:
            self._waiting[number] = answered
            request = _encode_request(number, change, access_key)
            leaders = (self._raft.leader, self._claimed_leader())
            if not any(leader and self._raft.send_app(leader, request) for leader in leaders):
                answered(_NO_LEADER)
        try:
            async with asyncio.timeout(_RESPONSE_S_MAX):
                return await done
        except TimeoutError:
            return _NO_LEADER
        finally:
            self._waiting.pop(number, None)

    def _decide(self, change: Change, access_key: str, answered: Answered) -> None:
        """Evaluate the change after a read barrier, since a partitioned leader's list is stale."""

        def passed(index: int | None) -> None:
            if index is None or not self._raft.is_leader:
                answered(_NO_LEADER)
            elif not self._is_valid_root(access_key):
                answered(_REVOKED)
            else:
                answered(self._changes.ask(change, self._situation()))

        self._barrier(passed)

    # --- Messages from peers ----------------------------------------------------------------------
    def take_request(self, peer: NodeId, request: MemberRequest) -> None:
        """Handle a forwarded request. Raises: InvalidMessage."""
        try:
            change = parse_change(asdict(request))
        except BadChange as error:
            raise InvalidMessage(str(error)) from error

        def answered(answer: ChangeResponse) -> None:
            self._raft.send_app(peer, _encode_response(request.number, answer))

        if self._raft.is_leader:
            self._decide(change, request.access_key, answered)
        else:
            answered(_NO_LEADER)

    def take_answer(self, sent: MemberAnswer) -> None:
        """Handle the leader's response to a forwarded request. Raises: InvalidMessage."""
        is_known = sent.state in {state.value for state in ChangeState}
        if not is_known or len(sent.reason + sent.step) > _TEXT_CHARS_MAX:
            raise InvalidMessage("invalid member change response: unknown state or oversized text")
        answer = ChangeResponse(
            state=ChangeState(sent.state),
            reason=sent.reason,
            step=sent.step,
            progress=sent.progress,
            eta_s=None if sent.eta_ms < 0 else sent.eta_ms / 1000,
            needs_operator=sent.needs_person is True,
        )
        if (answered := self._waiting.get(sent.number)) is not None:
            answered(answer)


def _encode_request(number: int, change: Change, access_key: str) -> bytes:
    texts = (change.action.value, change.name, change.address, change.new)
    role = None if change.role is None else change.role.value
    return MemberRequest(number, *texts, change.lost, access_key, role).encode()


def _encode_response(number: int, answer: ChangeResponse) -> bytes:
    texts = (answer.state.value, answer.reason, answer.step)
    eta_ms = -1 if answer.eta_s is None else round(answer.eta_s * 1000)
    return MemberAnswer(
        number, *texts, dict(answer.progress), eta_ms, answer.needs_operator
    ).encode()
