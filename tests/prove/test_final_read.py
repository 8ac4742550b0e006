"""Tests the verdict on acknowledged writes that the final read cannot retrieve."""

import asyncio
import ssl
from copy import replace

from sos.tools.checkers.prove.client import Credentials
from sos.tools.checkers.prove.explanation import explain_finding
from sos.tools.checkers.prove.history import NONE, Kind, Op
from sos.tools.checkers.prove.properties import Property, contradicts_writes
from sos.tools.checkers.prove.run import Plan, Report, Run
from sos.tools.checkers.prove.s3 import parse_endpoint
from sos.tools.checkers.prove.verdict import PropertyResult, Verdict
from tests.support.prove import faulty_stores
from tests.support.prove.memory_store import Handler, MemoryStore, Server


def _report(handler: Handler, reread_pause_s: float = 0.1) -> Report:
    async def prove_store() -> Report:
        async with Server(handler) as server:
            plan = Plan(
                endpoints=(parse_endpoint(server.url, ssl.create_default_context()),),
                credentials=Credentials(access_key="a", secret_key="b"),
                seconds=1.5, rest_s=0.1, final_read_s_max=0.3, reread_pause_s=reread_pause_s,
            )  # fmt: skip
            return await Run(plan).run()

    return asyncio.run(prove_store())


def _ruling(report: Report, one: Property) -> PropertyResult:
    return next(ruling for ruling in report.rulings if ruling.property is one)


def test_missing_bucket_counts_as_lost_writes() -> None:
    """If the whole final read gets 404 NoSuchBucket, the acknowledged writes are lost."""
    report = _report(faulty_stores.loses_its_bucket(MemoryStore()))

    violated = {one.property for one in report.rulings if one.verdict is Verdict.VIOLATED}
    assert violated == {Property.KEPT}, report.rulings
    finding = _ruling(report, Property.KEPT).finding
    assert finding is not None
    assert "404 (no such bucket)" in explain_finding(finding).summary
    assert report.notes == (), "nothing is left to remove"


def test_briefly_missing_bucket_is_not_a_violation() -> None:
    """S3 may return NoSuchBucket for a while after a bucket is created."""
    report = _report(faulty_stores.loses_its_bucket(MemoryStore(), seconds=1.0), reread_pause_s=1.5)

    assert Verdict.VIOLATED not in {one.verdict for one in report.rulings}, report.rulings


def test_unreadable_objects_make_durability_inconclusive() -> None:
    """The readable objects do not show whether the unreadable ones were kept."""
    report = _report(faulty_stores.cannot_read_a_third(MemoryStore()))

    kept = _ruling(report, Property.KEPT)
    assert kept.verdict is Verdict.INCONCLUSIVE, report.rulings
    assert "keys could not be read at the end: 500 InternalError" in kept.reason


def test_final_read_that_contradicts_only_a_condition_is_repeated() -> None:
    """The PUT that created the key must precede the concurrent PUT. Without a second read, the
    checker would trust a stale GET and blame ``If-None-Match``.
    """
    put = Op(id=1, kind=Kind.PUT, key="a", value="w1", answer="ok", called=0, returned=1)
    create = replace(put, id=2, kind=Kind.CONDITIONAL_PUT, value="w2", condition=NONE)
    read = Op(id=3, kind=Kind.GET, key="a", answer="w1", called=2, returned=3, is_final_read=True)

    assert not contradicts_writes([put, create, read])
    assert contradicts_writes([put, create, replace(read, answer="w2")])
