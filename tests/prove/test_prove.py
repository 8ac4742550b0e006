"""Tests that `sos prove` names the property that each inconsistent store violates, and reports no
violation for a correct store.
"""

import asyncio
import ssl
from collections.abc import Callable
from copy import replace
from functools import partial

import pytest

from sos.tools.checkers.prove.client import Credentials
from sos.tools.checkers.prove.explanation import explain_finding
from sos.tools.checkers.prove.properties import Property
from sos.tools.checkers.prove.run import Plan, Report, Run
from sos.tools.checkers.prove.s3 import parse_endpoint
from sos.tools.checkers.prove.verdict import ANSWERS_MIN, HistoryChecker, Verdict
from tests.support.prove import faulty_stores, inconsistent_stores
from tests.support.prove.memory_store import Handler, MemoryStore, Server

_SECONDS_MAX = 60.0
_REREAD_PAUSE_S = 3.0
INCONSISTENT_STORES: dict[Property, Callable[[Handler], Handler]] = {
    Property.GET: inconsistent_stores.CachedGet,
    Property.CREATE: inconsistent_stores.DropsIfNoneMatch,
    Property.KEPT: inconsistent_stores.DropsPuts,
    Property.LIST: inconsistent_stores.StaleListings,
    Property.MULTIPART: inconsistent_stores.TruncatesMultipart,
}


def _plan(url: str, is_enough: Callable[[HistoryChecker], bool], rest_s: float = 2.0) -> Plan:
    """Return a plan that runs until ``is_enough`` returns true, so that slow machines pass."""
    return Plan(
        endpoints=(parse_endpoint(url, ssl.create_default_context()),),
        credentials=Credentials(access_key="a", secret_key="b"),
        seconds=_SECONDS_MAX,
        is_enough=is_enough,
        rest_s=rest_s,
        reread_pause_s=_REREAD_PAUSE_S,
    )


async def _prove_store(
    handler: Handler, is_enough: Callable[[HistoryChecker], bool], rest_s: float = 2.0
) -> Report:
    async with Server(handler) as server:
        return await Run(_plan(server.url, is_enough, rest_s)).run()


def _has_seen_all(checker: HistoryChecker) -> bool:
    return bool(checker.joined) and all(checker.answers[one] >= ANSWERS_MIN for one in Property)


def _has_caught(broken: Property, checker: HistoryChecker) -> bool:
    """Return whether the violation was found several times.

    A run reports its simplest finding, and about 1% of histories cannot be reduced to a short one.
    """
    is_plain = broken is Property.MULTIPART  # a truncated object needs no history
    return broken in checker.broken() and (is_plain or checker.unexplained >= 4)


@pytest.fixture(scope="module")
def reports() -> dict[Property | None, Report]:
    """Run all stores concurrently, because they mostly wait."""

    async def prove_all() -> list[Report]:
        return await asyncio.gather(
            _prove_store(MemoryStore(has_own_etags=True), _has_seen_all),
            *(
                _prove_store(store(MemoryStore()), partial(_has_caught, one))
                for one, store in INCONSISTENT_STORES.items()
            ),
        )

    return dict(zip([None, *INCONSISTENT_STORES], asyncio.run(prove_all()), strict=True))


def _of(report: Report, verdict: Verdict) -> set[Property]:
    return {ruling.property for ruling in report.rulings if ruling.verdict is verdict}


def test_correct_store_holds_every_property(reports: dict[Property | None, Report]) -> None:
    """Every property holds, although the ETags are not MD5 digests and copies get new ETags."""
    report = reports[None]

    assert _of(report, Verdict.HELD) == set(Property), report.rulings
    assert report.notes == ()


@pytest.mark.parametrize("broken", list(INCONSISTENT_STORES), ids=lambda one: one.value)
def test_violated_property_is_identified(
    broken: Property, reports: dict[Property | None, Report]
) -> None:
    """Only the violated property is reported, with a short history."""
    report = reports[broken]

    assert _of(report, Verdict.VIOLATED) == {broken}, report.rulings
    finding = next(one.finding for one in report.rulings if one.property is broken)
    assert finding is not None
    assert len(finding.violation.ops) <= 4, finding.violation.ops


def test_stale_final_read_is_not_a_lost_write() -> None:
    """A later read shows that a stale final GET came from a cache and that no write was lost."""
    store = inconsistent_stores.CachedGet(MemoryStore(), seconds=2.0)

    report = asyncio.run(
        _prove_store(store, lambda checker: Property.GET in checker.broken(), rest_s=0.1)
    )

    assert _of(report, Verdict.VIOLATED) == {Property.GET}, report.rulings


def test_applied_rejected_write_is_not_a_lost_write() -> None:
    """A DELETE gets a 403 and still takes effect. That does not count as a lost write."""

    def is_enough(checker: HistoryChecker) -> bool:
        return checker.unexplained >= 8

    report = asyncio.run(
        _prove_store(inconsistent_stores.AppliesRejectedWrites(MemoryStore()), is_enough)
    )

    assert _of(report, Verdict.VIOLATED) == {Property.REFUSED}, report.rulings
    finding = next(one.finding for one in report.rulings if one.finding is not None)
    assert any(op.answer == "refused" for op in finding.violation.ops)


def test_dropped_copy_is_a_lost_write() -> None:
    """An acknowledged copy must change its destination, even if its ETag is unpredictable."""
    store = inconsistent_stores.DropsCopies(MemoryStore(has_own_etags=True))

    report = asyncio.run(
        _prove_store(store, lambda checker: Property.KEPT in checker.broken(), 0.1)
    )

    assert _of(report, Verdict.VIOLATED) == {Property.KEPT}, report.rulings


@pytest.mark.parametrize(
    ("store", "broken", "expected"),
    [
        (inconsistent_stores.StaleETags, Property.ETAG, " under the ETag of "),
        (partial(inconsistent_stores.WrongETags, method="GET"), Property.ETAG, "another ETag"),
        (partial(inconsistent_stores.WrongETags, method="HEAD"), Property.ETAG, "another ETag"),
        (partial(inconsistent_stores.WrongETags, method="PUT"), Property.ETAG, "another ETag"),
        (
            partial(inconsistent_stores.WrongETags, method="GET", is_list=True),
            Property.ETAG,
            "another ETag",
        ),
        (inconsistent_stores.ListsTwice, Property.LIST, " twice"),
        (inconsistent_stores.ListsUnwrittenKey, Property.LIST, "ghost, which was never written"),
    ],
)
def test_invalid_response_is_a_violation_by_itself(
    store: Callable[[Handler], Handler], broken: Property, expected: str
) -> None:
    """These violations do not depend on the order of operations."""
    report = asyncio.run(
        _prove_store(store(MemoryStore()), lambda checker: broken in checker.broken())
    )

    assert _of(report, Verdict.VIOLATED) == {broken}, report.rulings
    finding = next(one.finding for one in report.rulings if one.finding is not None)
    assert expected in explain_finding(finding).summary


def test_strict_mode_requires_404_for_conditional_delete_of_a_missing_key() -> None:
    """`sos prove --local` applies this stricter rule to SOS."""

    async def ask() -> Report:
        async with Server(faulty_stores.deletes_what_is_absent(MemoryStore())) as server:
            plan = _plan(server.url, lambda checker: bool(checker.broken()), 0.1)
            return await Run(replace(plan, is_absent_ok=False)).run()

    assert asyncio.run(ask()).verdict is Verdict.VIOLATED
