"""Tests the verdicts on SOS's extensions, for correct and faulty stores."""

import asyncio
import json
import ssl
from copy import replace

import pytest
from rich.console import Console

from sos.cli.trials.prove_output import print_report
from sos.tools.checkers.prove.client import Credentials
from sos.tools.checkers.prove.extensions.evidence import Extension
from sos.tools.checkers.prove.html_report import render
from sos.tools.checkers.prove.json_report import to_document
from sos.tools.checkers.prove.run import Plan, Run
from sos.tools.checkers.prove.s3 import parse_endpoint
from sos.tools.checkers.prove.verdict import Verdict
from tests.support.prove import snapshot_store
from tests.support.prove import transaction_store as stores
from tests.support.prove.memory_store import MemoryStore, Server

_AT_A_TIME = 6
CORRECT = (snapshot_store.SnapshotStore, stores.LosesResponses, stores.ExpiresFirstCursor)
FAULTY = {
    stores.IgnoresConditions: (Extension.TRANSACTION, "balances"),
    stores.AppliesInTwoSteps: (Extension.TRANSACTION, "expected 6 accounts with a total of 600"),
    stores.DropsTransfers: (Extension.TRANSACTION, "but the acknowledged transfers give"),
    stores.ForgetsTokens: (Extension.TOKEN, "succeeded, but its retry"),
    stores.MoveKeepsSource: (Extension.MOVE, " keys"),
    stores.MoveLosesBytes: (Extension.MOVE, "returned other bytes"),
    stores.OmitsSingleDeletes: (Extension.FEED, "by a DELETE appears 0 times"),
    stores.RecordsNothing: (Extension.FEED, "appears 0 times"),
    stores.RecordsTwice: (Extension.FEED, "appears 2 times"),
    stores.RepeatsEvents: (Extension.FEED, " again"),
    stores.SwapsTransactions: (Extension.FEED, " appears a"),
    stores.InterleavesTransactions: (Extension.FEED, "are not adjacent"),
    stores.MarksNoTransaction: (Extension.FEED, "are not marked as one transaction"),
    stores.SplitsTransactions: (Extension.FEED, "a page ended inside a transaction"),
    stores.ChangesKeysSilently: (Extension.FEED, "the replay has None"),
    snapshot_store.SnapshotFollowsBucket: (Extension.SNAPSHOT, "after later writes listed"),
    snapshot_store.SnapshotLosesBytes: (Extension.SNAPSHOT, "returned other bytes"),
    snapshot_store.DiffOmitsDeletes: (Extension.SNAPSHOT, "a diff gave"),
    snapshot_store.PublishesForkEarly: (Extension.SNAPSHOT, "a running fork listed"),
    snapshot_store.ShowsHalfRollback: (Extension.SNAPSHOT, "a running rollback listed"),
}


def has_violation(evidence):
    return bool(evidence.violations)


def is_decided(evidence):
    verdicts = {result.verdict for result in evidence.results()}
    return Verdict.VIOLATED in verdicts or Verdict.INCONCLUSIVE not in verdicts


async def prove(store, **settings):
    async with Server(store) as first, Server(store) as second:
        tls = ssl.create_default_context()
        plan = Plan(
            endpoints=(parse_endpoint(first.url, tls), parse_endpoint(second.url, tls)),
            credentials=Credentials(access_key="a", secret_key="b"), seconds=90.0, clients=1,
            rest_s=0.1, reread_pause_s=1.0, is_enough_evidence=is_decided,
        )  # fmt: skip
        return await Run(replace(plan, **settings)).run()


@pytest.fixture(scope="module")
def runs():
    """Map each class of store to its instance and its report."""

    async def run_all():
        slots = asyncio.Semaphore(_AT_A_TIME)

        async def run(kind):
            async with slots:
                store = kind()
                is_enough = has_violation if kind in FAULTY else is_decided
                return kind, (store, await prove(store, is_enough_evidence=is_enough))

        return await asyncio.gather(*map(run, [*CORRECT, *FAULTY, stores.HasNoFeed, MemoryStore]))

    return dict(asyncio.run(run_all()))


def verdicts(report):
    return {result.extension: result.verdict for result in report.extensions}


@pytest.mark.parametrize("kind", CORRECT)
def test_correct_store_holds_every_extension(kind, runs):
    """A lost response and a reported gap are not violations."""
    store, report = runs[kind]

    expected = dict.fromkeys(Extension, Verdict.HELD)
    if kind is not snapshot_store.SnapshotStore:
        expected[Extension.SNAPSHOT] = Verdict.UNSUPPORTED
    assert verdicts(report) == expected, report.extensions
    assert store.buckets == {}
    assert runs[stores.LosesResponses][0].lost
    assert runs[stores.ExpiresFirstCursor][0].has_expired


@pytest.mark.parametrize("kind", FAULTY)
def test_faulty_store_violates_only_its_extension(kind, runs):
    extension, expected = FAULTY[kind]
    _, report = runs[kind]

    violated = [result for result in report.extensions if result.verdict is Verdict.VIOLATED]
    assert [result.extension for result in violated] == [extension], report.extensions
    assert expected in violated[0].reason
    assert report.verdict is Verdict.VIOLATED


def test_missing_extensions_are_unsupported_and_change_no_verdict(runs):
    _, plain = runs[MemoryStore]
    _, without_feed = runs[stores.HasNoFeed]

    assert verdicts(plain) == dict.fromkeys(Extension, Verdict.UNSUPPORTED)
    assert plain.verdict is replace(plain, extensions=()).verdict
    assert not plain.tally.troubles
    assert verdicts(without_feed)[Extension.FEED] is Verdict.UNSUPPORTED
    assert verdicts(without_feed)[Extension.TRANSACTION] is Verdict.HELD


def test_missing_extensions_are_a_doubt_if_required():
    """`sos prove --local` requires them."""
    report = asyncio.run(prove(MemoryStore(), requires_extensions=True))

    assert any(doubt.startswith("change-feed: the store has no") for doubt in report.doubts)


def test_no_transaction_is_sent_if_extensions_are_not_checked():
    store = stores.TransactionStore()

    report = asyncio.run(prove(store, checks_extensions=False, seconds=0.5))

    assert (report.extensions, store.results, store.is_recording) == ((), {}, False)


def test_run_in_an_existing_bucket_takes_no_snapshot():
    store = snapshot_store.SnapshotStore()
    store.buckets["given"] = {}

    report = asyncio.run(
        prove(store, bucket="given", is_enough_evidence=lambda evidence: bool(evidence.unsupported))
    )

    assert "--bucket turns it off" in report.extensions[-1].reason
    assert (store.buckets, store.tasks) == ({"given": {}}, [])


def test_violation_appears_in_every_format(runs):
    _, report = runs[stores.RecordsTwice]
    console = Console(width=300)

    with console.capture() as captured:
        print_report(console, report)

    document = json.loads(to_document(report))
    assert document["verdict"] == "violated"
    (row,) = [row for row in document["extensions"] if row["verdict"] == "violated"]
    assert row["extension"] == "change-feed"
    for text in (captured.get(), render(report)):
        assert "Consistency violated: the change feed did not match the writes" in text
        assert "appears 2 times" in text
