"""The member list, the rules for changing it, and the history of lists in the log. Pure.

A member list entry holds the whole list, takes effect when it is appended, and differs from its
predecessor in exactly one member, and so by at most one voter (Raft dissertation 4.1). Members are
identified by ``name@incarnation``, never by name alone.
"""

from collections.abc import Iterable
from copy import replace
from enum import Enum
from functools import cached_property

from msgspec import Struct

from sos.base.names.node_id import NODE_ID
from sos.base.names.roles import Role
from sos.catalog.schema.model import Member


class MemberList(Struct, frozen=True, kw_only=True, dict=True):
    """All members, sorted by node id. ``epoch`` is from the last `sos recover`, or 0."""

    members: tuple[Member, ...]
    epoch: int = 0

    def __post_init__(self) -> None:
        names = [member.name for member in self.members]
        assert len(set(names)) == len(names), "one name, one incarnation"
        assert all(NODE_ID.fullmatch(member.node) for member in self.members)
        assert list(self.members) == sorted(self.members, key=lambda member: member.node)

    @classmethod
    def of(cls, members: Iterable[Member], *, epoch: int = 0) -> MemberList:
        """Return the list of ``members``, which may be in any order."""
        return cls(members=tuple(sorted(members, key=lambda member: member.node)), epoch=epoch)

    @cached_property
    def nodes(self) -> frozenset[str]:
        """All members, including the storage nodes."""
        return frozenset(member.node for member in self.members)

    @cached_property
    def voters(self) -> frozenset[str]:
        return frozenset(member.node for member in self.members if member.is_voter)

    @property
    def majority(self) -> int:
        """The number of voters in a Raft quorum."""
        return len(self.voters) // 2 + 1

    def is_majority(self, nodes: Iterable[str]) -> bool:
        """Whether ``nodes`` includes a majority of the voters."""
        return len(self.voters.intersection(nodes)) >= self.majority

    @property
    def blob_majority(self) -> int:
        """A majority of all members, because storage nodes count for blobs."""
        return len(self.members) // 2 + 1

    def without(self, node: str) -> MemberList:
        """Return the list without ``node``."""
        return replace(
            self, members=tuple(member for member in self.members if member.node != node)
        )

    def with_role(self, member: Member, role: Role) -> MemberList:
        """Return the list in which ``member`` has ``role``."""
        return self.with_member(replace(member, role=role))

    def with_member(self, member: Member) -> MemberList:
        """Return the list with ``member`` added, or replacing the member with the same node id."""
        others = [listed for listed in self.members if listed.node != member.node]
        return MemberList.of([*others, member], epoch=self.epoch)


class ChangeRefusal(Enum):
    """The reason why a leader must not append a member list."""

    OWN_TERM_NOT_COMMITTED = "own_term_not_committed"
    LAST_LIST_NOT_COMMITTED = "last_list_not_committed"
    NOT_ONE_MEMBER = "not_one_member"
    WOULD_BE_EMPTY = "would_be_empty"
    REMOVES_LEADER = "removes_leader"
    RECOVERY_NOT_RECORDED = "recovery_not_recorded"
    OTHER_EPOCH = "other_epoch"


def check_change(
    current: MemberList,
    proposed: MemberList,
    *,
    leader: str,
    own_term_committed: bool,
    last_list_committed: bool,
    must_record: bool = False,
) -> ChangeRefusal | None:
    """Return the reason why ``leader`` must not append ``proposed`` after ``current``, or None.

    Replacing an incarnation changes two members, so a wiped node needs two entries. A single entry
    could lose a write or allow two leaders. ``must_record`` means that ``current`` came from `sos
    recover` and is not in the log yet, so it must be appended before any other list.
    """
    if not own_term_committed:
        # An earlier leader may have left an uncommitted change on other nodes. Together with a new
        # change, that could create two disjoint majorities. Once this leader has committed an entry
        # of its term, the older change can never commit (Ongaro, "bug in single-server membership
        # changes", raft-dev, 2015).
        return ChangeRefusal.OWN_TERM_NOT_COMMITTED
    if not last_list_committed:
        return ChangeRefusal.LAST_LIST_NOT_COMMITTED
    if not proposed.members:
        return ChangeRefusal.WOULD_BE_EMPTY
    if leader not in proposed.voters:
        # PySyncObj always counts the local node, so a leader must transfer leadership before it is
        # removed or demoted.
        return ChangeRefusal.REMOVES_LEADER
    if must_record:
        return None if proposed == current else ChangeRefusal.RECOVERY_NOT_RECORDED
    if proposed.epoch != current.epoch:
        return ChangeRefusal.OTHER_EPOCH
    before = {member.node: member for member in current.members}
    after = {member.node: member for member in proposed.members}
    changed = [node for node in before.keys() | after.keys() if before.get(node) != after.get(node)]
    return None if len(changed) == 1 else ChangeRefusal.NOT_ONE_MEMBER


class ListHistory(Struct):
    """The state machine's member list, followed by the lists in entries that are not applied yet.

    ``recovered`` is the survivor list from `sos recover`. Until an entry records it, it overrides
    every list of an older epoch anywhere in the log.
    """

    base_index: int
    base: MemberList
    recovered: MemberList | None = None
    _appended: list[tuple[int, MemberList]] = []

    @property
    def effective(self) -> MemberList:
        return self.unrecorded or self._newest

    @property
    def unrecorded(self) -> MemberList | None:
        """The list from `sos recover`, until this node's log contains it."""
        recovered = self.recovered
        is_newer = recovered is not None and recovered.epoch > self._newest.epoch
        return recovered if is_newer else None

    @property
    def _newest(self) -> MemberList:
        return self._appended[-1][1] if self._appended else self.base

    @property
    def recorded(self) -> tuple[MemberList, ...]:
        """Every list under which entries may have been acknowledged, the applied list first."""
        return (self.base, *(members for _, members in self._appended))

    @property
    def effective_index(self) -> int:
        """The index of the effective list's entry, or the applied index of the base list."""
        return self._appended[-1][0] if self._appended else self.base_index

    def append(self, index: int, members: MemberList) -> None:
        assert index > self.effective_index
        self._appended.append((index, members))

    def truncate_from(self, index: int) -> bool:
        """Forget the lists at or above ``index``. Returns True if the effective list changed."""
        kept = [(at, members) for at, members in self._appended if at < index]
        changed = len(kept) != len(self._appended)
        self._appended = kept
        return changed

    def applied(self, index: int) -> None:
        """Advance the base list to ``index``. Applied lists can no longer be truncated."""
        while self._appended and self._appended[0][0] <= index:
            self.base_index, self.base = self._appended.pop(0)

    def reset(self, index: int, members: MemberList) -> None:
        """Replace the history with the list of a snapshot at ``index``."""
        self.base_index = index
        self.base = members
        self._appended = []
