"""Tests the verdicts for endpoints that are down, reject requests, lack features or send
garbage.
"""

import asyncio
import ssl
import time
from collections.abc import Callable
from copy import replace
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import pytest

from sos.tools.checkers.prove.client import Credentials
from sos.tools.checkers.prove.html_report import render
from sos.tools.checkers.prove.processes import free_ports
from sos.tools.checkers.prove.properties import Property
from sos.tools.checkers.prove.run import Plan, Report, Run
from sos.tools.checkers.prove.s3 import Outcome, OutcomeKind, Store, parse_endpoint, xml_text
from sos.tools.checkers.prove.text_report import verdict_on
from sos.tools.checkers.prove.verdict import ANSWERS_MIN, HistoryChecker, Verdict
from tests.support.prove import faulty_stores
from tests.support.prove.memory_store import Handler, MemoryStore, Request, Response, Server
from tests.support.s3.tls import make_certificate

_SECONDS_MAX = 60.0
_AT_A_TIME = 6
CONDITIONAL = {Property.CREATE, Property.SWAP, Property.CONDITIONAL_DELETE}


@dataclass(frozen=True, kw_only=True)
class Case:
    wrapper: Callable[[Handler], Handler]
    verdict: Verdict
    reason: str
    unsupported: frozenset[Property] = frozenset()
    inconclusive: frozenset[Property] = frozenset()  # at least these properties
    # Properties that S3 does not promise, of which at least one is reported as violated.
    extras: frozenset[Property] = frozenset()
    rare_status: int | None = None  # a rare status that must occur for ``reason`` to appear


CASES = {
    "refused keys": Case(
        wrapper=faulty_stores.refuses_keys,
        verdict=Verdict.INCONCLUSIVE,
        reason="403 InvalidAccessKeyId",
    ),
    "read-only": Case(
        wrapper=faulty_stores.is_read_only, verdict=Verdict.INCONCLUSIVE, reason="403 AccessDenied"
    ),
    "no conditions": Case(
        wrapper=faulty_stores.rejects_conditions,
        verdict=Verdict.HELD,
        reason="501 NotImplemented",
        unsupported=frozenset(CONDITIONAL),
    ),
    "reads refused": Case(
        wrapper=faulty_stores.is_write_only,
        verdict=Verdict.INCONCLUSIVE,
        reason="403 AccessDenied",
        inconclusive=frozenset(
            {Property.KEPT, Property.DELETED, Property.GET, Property.HEAD, Property.MULTIPART}
        ),
    ),
    "uploads never completed": Case(
        wrapper=faulty_stores.completes_no_upload(500, "InternalError"),
        verdict=Verdict.INCONCLUSIVE,
        reason="500 InternalError",
        inconclusive=frozenset({Property.MULTIPART}),
    ),
    "no completion of uploads": Case(
        wrapper=faulty_stores.completes_no_upload(501, "NotImplemented"),
        verdict=Verdict.HELD,
        reason="501 NotImplemented",
        unsupported=frozenset({Property.MULTIPART, Property.MULTIPART_AT_ONCE}),
    ),
    "a load balancer's 404": Case(
        wrapper=faulty_stores.has_no_backend_for_a_second, verdict=Verdict.HELD, reason=""
    ),
    "copies and uploads written late": Case(
        wrapper=faulty_stores.writes_late,
        verdict=Verdict.HELD,
        reason="",
        extras=frozenset({Property.COPY_AT_ONCE, Property.MULTIPART_AT_ONCE}),
    ),
    "pages read key by key": Case(
        wrapper=faulty_stores.lists_key_by_key,
        verdict=Verdict.HELD,
        reason="",
        extras=frozenset({Property.LIST_AT_ONCE}),
    ),
    "only the basics": Case(
        wrapper=faulty_stores.supports_only_basic_operations,
        verdict=Verdict.HELD,
        reason="could be rejected",
        unsupported=frozenset(
            {
                *CONDITIONAL,
                Property.COPY,
                Property.COPY_AT_ONCE,
                Property.MULTIPART,
                Property.MULTIPART_AT_ONCE,
                Property.REFUSED,
            }
        ),
    ),
    "only small bodies": Case(
        wrapper=faulty_stores.takes_only_small_bodies,
        verdict=Verdict.INCONCLUSIVE,
        reason="no two-part upload could be checked: 413",
        inconclusive=frozenset({Property.MULTIPART}),
        rare_status=413,
    ),
    "204 for what is absent": Case(
        wrapper=faulty_stores.deletes_what_is_absent, verdict=Verdict.HELD, reason=""
    ),
    "weak ETags": Case(wrapper=faulty_stores.weakens_etags, verdict=Verdict.HELD, reason=""),
    "short pages": Case(wrapper=faulty_stores.lists_short_pages, verdict=Verdict.HELD, reason=""),
    "no parts of closed uploads": Case(
        wrapper=faulty_stores.lists_no_parts_of_closed_uploads, verdict=Verdict.HELD, reason=""
    ),
    "parts without numbers": Case(
        wrapper=faulty_stores.lists_parts_without_numbers, verdict=Verdict.HELD, reason=""
    ),
    "throttled": Case(
        wrapper=faulty_stores.throttles, verdict=Verdict.INCONCLUSIVE, reason="503 SlowDown"
    ),
    "a web page": Case(
        wrapper=faulty_stores.answers_a_web_page,
        verdict=Verdict.INCONCLUSIVE,
        reason="200 without a ListBucketResult",
    ),
}


async def _ask(
    url: str, trusted: Path | None = None, is_enough: Callable[[HistoryChecker], bool] | None = None
) -> Report:
    """Run for a few seconds or, if ``is_enough`` is given, until it returns true."""
    plan = Plan(
        endpoints=(parse_endpoint(url, ssl.create_default_context(cafile=trusted)),),
        credentials=Credentials(access_key="a", secret_key="b"),
        seconds=4.0 if is_enough is None else _SECONDS_MAX,
        is_enough=is_enough or (lambda _: False),
        rest_s=0.1,
        final_read_s_max=0.5,
    )
    return await Run(plan).run()


@pytest.fixture(scope="module")
def reports() -> dict[str, Report]:
    """Run several cases concurrently, because they mostly wait."""

    async def ask(case: Case) -> Report:
        checked = set(Property) - case.unsupported - case.extras

        def has_seen_all(checker: HistoryChecker) -> bool:
            is_checked = all(checker.answers[one] >= ANSWERS_MIN for one in checked)
            is_checked &= bool(checker.joined) or Property.MULTIPART not in checked
            return is_checked and (not case.extras or bool(checker.broken() & case.extras))

        def has_seen_rare_status(checker: HistoryChecker) -> bool:
            return case.rare_status in statuses and all(
                checker.answers[one] for one in case.inconclusive
            )

        async def answer(request: Request) -> Response:
            response = await store(request)
            statuses.add(response.status)
            return response

        store, statuses = case.wrapper(MemoryStore()), set[int]()
        is_enough = has_seen_rare_status if case.rare_status else None
        if case.verdict is Verdict.HELD:
            is_enough = has_seen_all
        async with slots, Server(answer) as server:
            return await _ask(server.url, is_enough=is_enough)

    slots = asyncio.Semaphore(_AT_A_TIME)

    async def ask_all() -> list[Report]:
        return await asyncio.gather(*(ask(case) for case in CASES.values()))

    return dict(zip(CASES, asyncio.run(ask_all()), strict=True))


@pytest.mark.parametrize("name", CASES)
def test_verdict_matches_the_limitation_of_the_store(name: str, reports: dict[str, Report]) -> None:
    """An unchecked property is not reported as held, and the reason quotes the store's error."""
    case, report = CASES[name], reports[name]

    assert report.verdict is case.verdict, report.rulings
    unsupported = {one.property for one in report.rulings if one.verdict is Verdict.UNSUPPORTED}
    assert unsupported == case.unsupported, report.rulings
    inconclusive = {one.property for one in report.rulings if one.verdict is Verdict.INCONCLUSIVE}
    assert inconclusive >= case.inconclusive, report.rulings
    assert any(case.reason in one.reason for one in report.rulings), report.rulings
    violated = [one for one in report.rulings if one.verdict is Verdict.VIOLATED]
    assert {one.property for one in violated} <= case.extras, report.rulings
    # A run finds one of the extras quickly, but not both.
    assert bool(violated) == bool(case.extras), report.rulings
    assert all("not promised by S3" in verdict_on(report, one) for one in violated)
    assert '"violated"' not in render(report)


def test_unreachable_endpoint_is_inconclusive() -> None:
    """Every property is inconclusive, and the run ends immediately."""
    (port,) = free_ports(1)

    report = asyncio.run(_ask(f"http://127.0.0.1:{port}"))

    assert {one.verdict for one in report.rulings} == {Verdict.INCONCLUSIVE}
    assert "refused" in report.rulings[0].reason


def test_https_requires_a_trusted_certificate(tmp_path: Path) -> None:
    """A trusted certificate works. For an untrusted one, the reason names the flags to use."""
    certificate, key = make_certificate(tmp_path)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)

    async def ask() -> tuple[Report, Report]:
        async with Server(MemoryStore(), tls=context) as server:
            return await _ask(server.url), await _ask(server.url, certificate)

    untrusted, trusted = asyncio.run(ask())

    assert "--ca FILE or --insecure" in untrusted.rulings[0].reason
    assert trusted.rulings[0].verdict is Verdict.HELD


def test_malformed_listing_is_rejected_quickly() -> None:
    """Parsing must not block the event loop, and with it Ctrl-C, for minutes."""
    started = time.process_time()

    page = asyncio.run(_list_once(faulty_stores.lists_garbage(MemoryStore())))

    assert page.fate is OutcomeKind.UNKNOWN
    assert time.process_time() - started < 2


def test_control_characters_from_the_store_are_removed() -> None:
    """A terminal would interpret the control characters."""
    assert xml_text("<Message>no\x1b[2J&#27;]0;x\x07</Message>", "Message") == "no [2J]0;x "


async def _list_once(handler: Handler) -> Outcome:
    async with Server(handler) as server:
        endpoint = parse_endpoint(server.url, ssl.create_default_context())
        store = Store(endpoint, Credentials(access_key="a", secret_key="b"), "b", timeout_s=10)
        try:
            return await store.list_keys()
        finally:
            store.close()


@pytest.mark.parametrize("refuses", [False, True])
def test_503_is_definite_only_if_the_endpoint_promises_it(refuses: bool) -> None:
    """SOS promises that a 503 has no effect (docs/reference/limits.md). For such an endpoint,
    a write that takes effect after a 503 is a violation.
    """

    async def put() -> Outcome:
        async with Server(faulty_stores.throttles(MemoryStore())) as server:
            endpoint = parse_endpoint(server.url, ssl.create_default_context())
            endpoint = replace(endpoint, refuses_by_503=refuses)
            store = Store(endpoint, Credentials(access_key="a", secret_key="b"), "b", timeout_s=10)
            try:
                await store.put("k", b"")
                return await store.put("k", b"")
            finally:
                store.close()

    assert asyncio.run(put()).fate is (OutcomeKind.REFUSED if refuses else OutcomeKind.UNKNOWN)


def test_non_http_endpoint_is_inconclusive() -> None:
    """The port belongs to a server of another protocol."""

    async def ask() -> Report:
        async def send_smtp_greeting(
            reader: asyncio.StreamReader, writer: asyncio.StreamWriter
        ) -> None:
            writer.write(b"220 mail.example.org ESMTP\r\n")
            writer.close()

        async with await asyncio.start_server(send_smtp_greeting, "127.0.0.1", 0) as server:
            return await _ask(f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}")

    report = asyncio.run(ask())

    assert {one.verdict for one in report.rulings} == {Verdict.INCONCLUSIVE}


@pytest.mark.parametrize(
    ("wrapper", "expected"),
    [
        (partial(faulty_stores.serves_no_object, is_bucket_known=True), "503 SlowDown"),
        (partial(faulty_stores.serves_no_object, is_bucket_known=False), "503 SlowDown"),
        (faulty_stores.is_write_only, "GET responses could be checked (403 AccessDenied)"),
        (faulty_stores.is_read_only, "only 0 writes were acknowledged (403 AccessDenied)"),
    ],
    ids=["no objects", "no bucket", "no reads", "no writes"],
)
def test_unchecked_endpoint_makes_the_run_inconclusive(
    wrapper: Callable[[Handler], Handler], expected: str
) -> None:
    """Every property holds on the good endpoint, but too little is known about the other one."""
    store = MemoryStore()

    async def ask() -> tuple[Report, str]:
        async with Server(store) as good, Server(wrapper(store)) as bad:
            endpoints = tuple(
                parse_endpoint(one.url, ssl.create_default_context()) for one in (good, bad)
            )
            plan = Plan(
                endpoints=endpoints, credentials=Credentials(access_key="a", secret_key="b"),
                rest_s=0.1, seconds=_SECONDS_MAX, final_read_s_max=0.5,
                is_enough=lambda checker: all(checker.answers[p] >= ANSWERS_MIN for p in Property),
            )  # fmt: skip
            return await Run(plan).run(), bad.url

    report, bad = asyncio.run(ask())

    inconclusive = {one.property for one in report.rulings if one.verdict is not Verdict.HELD}
    # The only large upload may have gone to the bad endpoint.
    assert inconclusive <= {Property.MULTIPART}, report.rulings
    assert report.verdict is Verdict.INCONCLUSIVE
    (doubt,) = report.doubts
    assert doubt.startswith(f"{bad}: ")
    assert expected in doubt
