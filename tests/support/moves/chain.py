"""Applies moves one after another, and judges each by the observations before and after it."""

import random
import sys
from copy import replace
from typing import NamedTuple

from tests.support.moves.judge import false_alarms, revived_denies, unnamed_callers, violations
from tests.support.moves.moves import MOVES
from tests.support.moves.observer import CLUSTER, observe
from tests.support.moves.store import Store


class Original(NamedTuple):
    """A store that chains copy, and what was observed in it."""

    store: Store
    facts: dict
    account_names: dict


def moves_of_seed(seed):
    """Return two moves for an even seed, and three for an odd one. An upgrade can only be first."""
    choose = random.Random(seed).choice
    later = sorted(MOVES.keys() - {"upgrade"})
    return [choose(sorted(MOVES)), *(choose(later) for _ in range(1 + seed % 2))]


class Chain:
    def __init__(self, sites, original):
        site = sites.new_site()
        site.copy_from(original.store.site)
        self.sites = sites
        self.stores = [replace(original.store, site=site)]  # Each move appends its result.
        self.facts = self.first_facts = original.facts
        self._account_names = dict(original.account_names)
        self._edited_policies = set()

    @property
    def store(self):
        return self.stores[-1]

    def change_rights(self, change):
        """Make the change, so that the next move is judged by the new rights."""
        self.store.site.start()
        change(self.store)
        facts = observe(self.store, self._account_names)
        changed = [fact for fact in facts if facts[fact] != self.facts.get(fact)]
        assert any(fact.kind == "may write" for fact in changed), "the change has no effect"
        self._edited_policies.update(fact for fact in changed if fact.kind == "Deny statements")
        self.facts = facts

    def apply(self, move):
        """Make a move, and return its violations."""
        found = []
        self.store.site.start()
        for result in move(self):
            self.sites.stop_all()
            facts = observe(result.store, self._account_names)
            reported, omitted = _read_outputs(result)
            lines = violations(self.facts, facts, result.contract, reported, omitted)
            lines += revived_denies(self.facts, facts, self._edited_policies)
            if result.contract.names_callers:
                lines += unnamed_callers(self.facts, facts, _warnings_about_identities(result))
            if result.contract.is_mirror:  # Its report also predicts the promotion.
                found += [f"mirror {line}" for line in lines]
            else:
                found += lines + false_alarms(self.facts, facts, result.contract, reported)
            summary = ", ".join(map(" ".join, sorted(reported)))
            sys.stdout.write(f"{move.__name__} reported: {summary}\n")  # Shown after a failure.
        self.stores.append(result.store)
        self.facts = facts
        return found


def _warnings_about_identities(result):
    return " ".join(
        item["message"]
        for output in result.outputs
        for item in output.get("protection_differences", ())
        if item["bucket"] == result.store.names["personal"]
        if (item["aspect"], item["consequence"]) == ("identities", "more_open")
    )


def _read_outputs(result):
    first_names = {now: first for first, now in result.store.names.items()} | {"": CLUSTER}
    reported = {
        (first_names[item["bucket"]], item["aspect"], item["consequence"])
        for output in result.outputs
        for item in output.get("protection_differences", ())
        if item["bucket"] in first_names
    }
    omitted = {
        (first_names[problem["bucket"]], problem["key"])
        for output in result.outputs
        for problem in output.get("problems", ())
        if problem["kind"] == "unreadable"
    }
    return reported, omitted
