"""Controls: only a report of the right bucket, aspect and direction excuses a change."""

from copy import replace

import pytest

from tests.support.moves.judge import Contract, false_alarms, violations
from tests.support.moves.observer import Fact

CARRIES_NOTHING = Contract(carries=set(), keeps_denies=False)
READERS = Fact("shared", "may read", "deny-name")
FEW, MANY = {READERS: {"root"}}, {READERS: {"root", "denied"}}
MORE_OPEN, STRICTER = ("shared", "policy", "more_open"), ("shared", "policy", "stricter")


def test_matching_report_excuses_a_change():
    assert not violations(FEW, MANY, CARRIES_NOTHING, {MORE_OPEN})
    assert not violations(MANY, FEW, CARRIES_NOTHING, {STRICTER})


@pytest.mark.parametrize(
    "report",
    [
        STRICTER,
        ("shared", "policy", "other"),
        ("shared", "policy", "more_deletable"),
        ("shared", "identities", "more_open"),
        ("plain", "policy", "more_open"),
        ("", "policy", "more_open"),
    ],
    ids="-".join,
)
def test_other_report_excuses_no_gain_in_access(report):
    (line,) = violations(FEW, MANY, CARRIES_NOTHING, {report})
    assert line.endswith("gained ['denied']: not reported as policy, more_open")


def test_loss_of_access_needs_its_own_report():
    assert violations(MANY, FEW, CARRIES_NOTHING, {MORE_OPEN})


def test_no_report_excuses_a_dropped_deny():
    (line,) = violations(FEW, MANY, Contract(carries=set()), {MORE_OPEN})
    assert line.endswith("a Deny was dropped")


def test_no_report_excuses_what_is_declared_as_carried():
    contract = replace(CARRIES_NOTHING, carries={"policy"})
    assert violations(MANY, FEW, contract, {STRICTER})
    contract = replace(contract, may_tighten={"policy"})
    assert not violations(MANY, FEW, contract, {STRICTER})
    assert violations(MANY, FEW, contract, set())
    assert violations(FEW, MANY, contract, {MORE_OPEN})


def test_mirror_may_refuse_more_but_not_allow_more():
    contract = replace(CARRIES_NOTHING, is_mirror=True)
    assert not violations(MANY, FEW, contract, set())
    assert violations(FEW, MANY, contract, set())


def test_missing_object_must_be_named():
    keys = Fact("plain", "keys")
    change = {keys: {"a", "b"}}, {keys: set()}, CARRIES_NOTHING, set()
    assert violations(*change, {("plain", "a"), ("shared", "b")})
    assert not violations(*change, {("plain", "a"), ("plain", "b")})


def test_unenforced_lock_is_wrong_even_without_a_change():
    facts = {Fact("locked", "locks that are shown but not enforced"): {"held"}}
    assert violations(facts, facts, CARRIES_NOTHING, set())


def test_grant_to_a_namesake_is_wrong_even_without_a_change():
    facts = {Fact("shared", "may read", "allow-name"): {"root", "guest"}}
    assert not violations(facts, facts, CARRIES_NOTHING, set())
    assert violations(facts, facts, replace(CARRIES_NOTHING, has_namesakes=True), set())


def test_warning_without_a_change_is_a_false_alarm():
    assert false_alarms(FEW, FEW, CARRIES_NOTHING, {MORE_OPEN})
    assert not false_alarms(FEW, MANY, CARRIES_NOTHING, {MORE_OPEN})


def test_only_reported_access_of_the_first_site_may_return():
    contract = Contract(carries={"policy"}, revives=MANY)
    assert not violations(FEW, MANY, contract, {MORE_OPEN})
    assert violations(FEW, MANY, contract, set())
    assert violations(FEW, MANY, replace(contract, revives=FEW), {MORE_OPEN})
