"""What an append may still do to the log of the node that got it; this is what makes the core correct. Pure.

PySyncObj cuts everything after ``prev_index`` whenever anything comes, also when all of it is already there
(pysyncobj.md 1.4): an acknowledged suffix is dropped for a moment again and again, and a leader's death in
that moment loses it. Here only the first entry that really differs may cut.
"""

from __future__ import annotations

from typing import Protocol, TypeAlias

from sos.base.values import value
from sos.raft.messages import Append


class LogView(Protocol):
    """The index range and terms of a log."""

    @property
    def first_index(self) -> int: ...
    @property
    def last_index(self) -> int: ...
    def term_at(self, index: int, /) -> int: ...


@value(kw_only=False)
class Rejected:
    """The preceding entry does not match, so the leader must retry from an earlier index."""


@value(kw_only=False)
class Matched:
    """The log already has all of the entries, up to ``last_index``."""

    last_index: int


@value(kw_only=False)
class Fresh:
    """The log has the first ``skip`` commands of the append, and the rest are new.

    ``cuts`` is True if the new entries replace conflicting ones.
    """

    skip: int
    prev_index: int
    prev_term: int
    cuts: bool
    last_index: int


@value(kw_only=False)
class WouldCutCommitted:
    """The append would replace a committed entry. Raft's guarantees are broken, so the node
    stops.
    """

    index: int


Verdict: TypeAlias = Rejected | Matched | Fresh | WouldCutCommitted


def judge_append(log: LogView, commit_index: int, message: Append) -> Verdict:
    """Compare ``message`` with the log. Only a conflicting entry truncates (Raft dissertation
    3.5).
    """
    first, last = log.first_index, log.last_index
    prev = message.prev_index
    if prev < first or prev > last or log.term_at(prev) != message.prev_term:
        return Rejected()
    terms = message.terms
    count = len(terms)
    skip, prev_term = 0, message.prev_term
    while skip < count and prev + 1 + skip <= last and log.term_at(prev + 1 + skip) == terms[skip]:
        prev_term = terms[skip]
        skip += 1
    if skip == count:
        return Matched(prev + count)
    cut_index = prev + 1 + skip
    if cut_index <= last and cut_index <= commit_index:
        return WouldCutCommitted(cut_index)
    return Fresh(skip, prev + skip, prev_term, cut_index <= last, prev + count)
