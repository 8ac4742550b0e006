"""Tests that a run removes its data in bounded time, or reports what it left behind."""

import asyncio
import itertools
import re
import ssl
import time

from sos.tools.checkers.prove.client import Credentials
from sos.tools.checkers.prove.run import Plan, Report, Run
from sos.tools.checkers.prove.s3 import parse_endpoint
from sos.tools.checkers.prove.verdict import Verdict
from tests.support.prove.memory_store import (
    Handler,
    MemoryStore,
    Request,
    Response,
    Server,
    Upload,
    VersionedStore,
    refusal,
)


def _run(url: str, *, bucket: str = "", clean_s_min: float = 60.0) -> Run:
    plan = Plan(
        endpoints=(parse_endpoint(url, ssl.create_default_context()),), bucket=bucket,
        seconds=1.0, rest_s=0.1, credentials=Credentials(access_key="a", secret_key="b"),
        final_read_s_max=0.5, clean_s_min=clean_s_min,
    )  # fmt: skip
    return Run(plan)


def _check(handler: Handler, *, bucket: str = "") -> Report:
    async def check() -> Report:
        async with Server(handler) as server:
            return await _run(server.url, bucket=bucket).run()

    return asyncio.run(check())


def _deletes_nothing(upstream: Handler) -> Handler:
    async def answer(request: Request) -> Response:
        if request.method == "DELETE":
            return refusal(403, "AccessDenied")
        return await upstream(request)

    return answer


def test_cleanup_removes_all_versions() -> None:
    """Versions beyond the first page are also removed, and the given bucket is kept."""
    store = VersionedStore()
    store.buckets["ours"] = {}

    report = _check(store, bucket="ours")

    assert store.versions == {}
    assert store.buckets == {"ours": {}}
    assert store._uploads == {}
    assert report.notes == ()


def test_cleanup_keeps_unrelated_data() -> None:
    """Some stores ignore ``prefix``, so their listings include data that the run did not write."""
    store = VersionedStore()
    store.buckets["ours"] = {}
    store.versions["theirs"] = "precious/a"
    store._uploads["their-upload"] = Upload(key="precious/b")

    report = _check(store, bucket="ours")

    assert store.versions == {"theirs": "precious/a"}
    assert list(store._uploads) == ["their-upload"]
    assert report.notes == ()


def test_run_survives_occasional_503() -> None:
    """Every fifth request gets a 503. The run still completes and leaves nothing behind."""
    store, numbers = MemoryStore(), itertools.count(1)

    async def answer(request: Request) -> Response:
        return await store(request) if next(numbers) % 5 else refusal(503, "SlowDown")

    report = _check(answer)

    assert report.operations > 0
    assert report.notes == ()
    assert store.buckets == {}


def test_failed_cleanup_is_bounded_and_reported() -> None:
    """Cleanup stops after a few attempts, and the note names the bucket."""
    store = MemoryStore()
    started = time.monotonic()

    report = _check(_deletes_nothing(store))

    (bucket,) = store.buckets
    assert report.notes == (f"bucket {bucket} could not be removed: remove it manually",)
    assert time.monotonic() - started < 30


def test_note_says_when_bucket_creation_is_uncertain() -> None:
    """The endpoint may not be a store at all, so the note must not claim that the bucket exists."""

    async def answer(request: Request) -> Response:
        return refusal(502, "BadGateway")

    (note,) = _check(answer).notes

    assert re.fullmatch(
        "bucket sos-prove-[0-9a-f]{12} may or may not have been created: remove it if it exists",
        note,
    )


def test_note_names_the_prefix_left_in_a_given_bucket() -> None:
    """The note names the prefix to remove, and not the user's whole bucket."""
    store = MemoryStore()
    store.buckets["ours"] = {}

    report = _check(_deletes_nothing(store), bucket="ours")

    (note,) = report.notes
    assert re.fullmatch(
        "the data under sos-prove/[0-9a-f]{8}/ in bucket ours could not be removed: "
        "remove it manually",
        note,
    )


def test_two_runs_in_one_bucket_do_not_interfere() -> None:
    """Both runs find the bucket empty and start. Neither sees or removes the other's objects."""
    store = MemoryStore()
    store.buckets["ours"] = {}

    async def check() -> list[Report]:
        async with Server(store) as server:
            return await asyncio.gather(*(_run(server.url, bucket="ours").run() for _ in range(2)))

    reports = asyncio.run(check())

    for report in reports:
        assert Verdict.VIOLATED not in {one.verdict for one in report.rulings}, report.rulings
    assert store.buckets == {"ours": {}}


def test_cleanup_can_be_abandoned() -> None:
    """``Run.leave`` ends the cleanup immediately, even if the store no longer responds."""

    async def check() -> tuple[Run, float]:
        store = MemoryStore()
        is_silent = False

        async def answer(request: Request) -> Response:
            if is_silent:
                await asyncio.sleep(30)
            return await store(request)

        async with Server(answer) as server:
            run = _run(server.url)
            task = asyncio.create_task(run.run())
            await run.began.wait()
            await asyncio.sleep(0.3)
            is_silent = True
            task.cancel()
            await asyncio.sleep(0.3)
            assert run.phase == "removing what was written"
            left_at = time.monotonic()
            run.leave()
            await asyncio.wait([task])
            return run, time.monotonic() - left_at

    run, seconds = asyncio.run(check())

    assert "could not be removed" in run.notes[0]
    assert seconds < 1
