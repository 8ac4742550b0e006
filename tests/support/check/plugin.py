"""The pytest plugin that runs one batch of ``scripts/check.py`` and records its results."""

import json
import time
from collections.abc import Generator
from pathlib import Path

import pytest
from hypothesis import settings

from tests.support.check.cpu_meter import CPU_METER
from tests.support.check.plan import must_run_whole
from tests.support.check.results import Result, append_result
from tests.support.check.selection import Selection, matches

# The profile "ci" ignores --hypothesis-seed.
settings.register_profile("seeded", settings.get_profile("ci"), derandomize=False)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--batch", type=Path, help="the JSON file that describes the batch")


def pytest_configure(config: pytest.Config) -> None:
    config.pluginmanager.register(Batch(config.getoption("--batch")))


class Batch:
    """Runs the selected cases, except those that passed in an earlier run.

    The description is deleted once every case has run. An exit code alone does not prove that.
    """

    def __init__(self, description: Path) -> None:
        batch = json.loads(description.read_text())
        self._description = description
        self._selections = [Selection(**fields) for fields in batch["selections"]]
        self._passed = set(batch["passed"])
        self._results = Path(batch["results"])
        self._cases_run = 0
        self._current = Result(test="")
        self._uncollected_files: set[str] = set()

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        if not report.passed:
            self._uncollected_files.add(report.nodeid)
            result = Result(test=report.nodeid, outcome=report.outcome, reason=_reason(report))
            append_result(self._results, result)

    @pytest.hookimpl(tryfirst=True)
    def pytest_collection_modifyitems(
        self, config: pytest.Config, items: list[pytest.Item]
    ) -> None:
        cases: dict[str, list[str]] = {}
        for item in items:
            file, _, case = item.nodeid.partition("::")
            cases.setdefault(file, []).append(case)
        wanted: set[str] = set()
        for selection in self._selections:
            found = list(filter(selection.contains, cases.get(selection.file, [])))
            if selection.must_match and selection.file not in self._uncollected_files:
                self._report_unknown_names(selection, found)
            tests = {f"{selection.file}::{case}" for case in found}
            remaining = tests - self._passed
            wanted |= tests if remaining and must_run_whole(selection.file) else remaining
        config.hook.pytest_deselected(items=[item for item in items if item.nodeid not in wanted])
        items[:] = [item for item in items if item.nodeid in wanted]

    def _report_unknown_names(self, selection: Selection, cases: list[str]) -> None:
        for pattern in selection.included:
            if not any(matches(pattern, case) for case in cases):
                test = f"{selection.file}::{pattern}"
                result = Result(test=test, outcome="failed", reason="no test has this name")
                append_result(self._results, result)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item: pytest.Item) -> Generator[None, object, object]:
        result = self._current = Result(test=item.nodeid, outcome="skipped", reason="not run")
        started, cpu_s, orphans_s = time.monotonic(), CPU_METER.total_s(), CPU_METER.orphans_s
        returned = yield
        result.cpu_s = round(max(0.0, CPU_METER.total_s() - cpu_s), 2)
        result.orphans_cpu_s = round(CPU_METER.orphans_s - orphans_s, 2)
        result.elapsed_s = round(time.monotonic() - started, 2)
        result.counts = {name: n for name, n in item.user_properties if isinstance(n, int)}
        append_result(self._results, result)
        self._cases_run += 1
        return returned

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        if self._cases_run == session.testscollected:
            self._description.unlink()

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        result = self._current
        result.fails_file |= report.failed and report.when == "teardown"
        if result.outcome != "failed" and (report.when == "call" or not report.passed):
            result.outcome, result.reason = report.outcome, "" if report.passed else _reason(report)


def _reason(report: pytest.TestReport | pytest.CollectReport) -> str:
    if isinstance(report.longrepr, tuple):
        return report.longrepr[2].removeprefix("Skipped: ")
    if crash := getattr(report.longrepr, "reprcrash", None):
        return crash.message.partition("\n")[0]
    return report.longreprtext.rpartition("\n")[2]
