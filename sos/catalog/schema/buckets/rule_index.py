"""Indexes that find the matching lifecycle rules without testing each one. Pure.

Each index is built from one value per rule, in the order of the rules.
"""

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Hashable, Sequence
from itertools import accumulate
from operator import or_, xor

RuleSet = int  # Bit n stands for the rule at index n.


class Spans[Value: (bytes, float)]:
    """An index of rules that each match a half-open range of values."""

    def __init__(self, spans: Sequence[tuple[Value, Value]]) -> None:
        changes: defaultdict[Value, RuleSet] = defaultdict(int)
        for place, (low, high) in enumerate(spans):
            if low < high:
                changes[low] |= 1 << place
                changes[high] |= 1 << place
        self._edges: list[Value] = sorted(changes)
        self._between = list(accumulate((changes[edge] for edge in self._edges), xor, initial=0))

    def around(self, value: Value) -> RuleSet:
        return self._between[bisect_right(self._edges, value)]


class Needs:
    """An index of rules that each match when all of their few requirements are met."""

    def __init__(self, needs: Sequence[Sequence[Hashable]]) -> None:
        # Item n maps each value to the rules that have it as their nth requirement. None maps to
        # the rules without an nth requirement.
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
            for fact in given:
                met |= having.get(fact, 0)
            left &= met
        return left


class Ranking:
    """Ranks rules by a duration. Rules without one are excluded."""

    def __init__(self, amounts: Sequence[int | None]) -> None:
        ranked = sorted((amount, at) for at, amount in enumerate(amounts) if amount is not None)
        self._places = [place for _, place in ranked]
        self._up_to = list(accumulate((1 << place for place in self._places), or_))

    def candidates(self, rules: RuleSet) -> list[int]:
        """Return the indexes of the two rules in ``rules`` that can expire an object first.

        One is the first rule with the shortest duration. The other is the first rule that has any
        duration. That rule wins if even the shortest duration reaches the maximum date, because all
        rules then tie.
        """
        rules &= self._up_to[-1] if self._up_to else 0
        if not rules:
            return []
        least = bisect_left(self._up_to, True, key=lambda shortest: bool(shortest & rules))
        return [(rules & -rules).bit_length() - 1, self._places[least]]
