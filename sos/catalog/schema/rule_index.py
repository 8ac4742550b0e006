"""Which of many rules hold, without a step for each. Pure. All is built from one value for each rule, in their order."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Hashable, Sequence
from itertools import accumulate
from operator import or_, xor
from typing import Generic, TypeVar

RuleSet = int  # bit n: the rule in place n
_Value = TypeVar("_Value", bytes, float)


class Spans(Generic[_Value]):
    """Each rule holds from one value up to, but not at, another."""

    def __init__(self, spans: Sequence[tuple[_Value, _Value]]) -> None:
        changes: defaultdict[_Value, RuleSet] = defaultdict(int)
        for place, (low, high) in enumerate(spans):
            if low < high:
                changes[low] |= 1 << place
                changes[high] |= 1 << place
        self._edges: list[_Value] = sorted(changes)
        self._between = list(accumulate((changes[edge] for edge in self._edges), xor, initial=0))

    def around(self, value: _Value) -> RuleSet:
        return self._between[bisect_right(self._edges, value)]


class Needs:
    """Each rule holds where all of its few needs are met."""

    def __init__(self, needs: Sequence[Sequence[Hashable]]) -> None:
        # For the first needs of all rules, the second ones, and so on: who has which. None: who has no such one.
        self._rounds: list[dict[Hashable, RuleSet]] = []
        for number in range(max(map(len, needs), default=0)):
            having: defaultdict[Hashable, RuleSet] = defaultdict(int)
            for place, own in enumerate(needs):
                having[own[number] if number < len(own) else None] |= 1 << place
            self._rounds.append(having)
        self._all = (1 << len(needs)) - 1

    def met_by(self, given: Sequence[Hashable]) -> RuleSet:
        left = self._all
        for having in self._rounds:
            met = having.get(None, 0)
            for one in given:
                met |= having.get(one, 0)
            left &= met
        return left


class Ranking:
    """Rules by an amount of time; those that name none take no part."""

    def __init__(self, amounts: Sequence[int | None]) -> None:
        ranked = sorted((amount, at) for at, amount in enumerate(amounts) if amount is not None)
        self._places = [place for _, place in ranked]
        self._up_to = list(accumulate((1 << place for place in self._places), or_))

    def candidates(self, rules: RuleSet) -> list[int]:
        """Two places among ``rules``, if any takes part: the first, and the first with the least amount.

        The former counts where even the least amount ends beyond all time, so that all say the same.
        """
        rules &= self._up_to[-1] if self._up_to else 0
        if not rules:
            return []
        least = bisect_left(self._up_to, True, key=lambda some: bool(some & rules))
        return [(rules & -rules).bit_length() - 1, self._places[least]]
