"""The shares and shards of `scripts/check.py` leave out no test that pytest collects."""

import subprocess
import sys
from collections import Counter

import pytest
import yaml

from tests.support.check import fixed_tests, plan, portable_tests
from tests.support.check.cpu_times import CpuTimes, FileTimes
from tests.support.check.results import Result
from tests.support.check.selection import ROOT, Selection, select

RECORDED = CpuTimes.read()
OUTDATED = CpuTimes({file: FileTimes(1.0, {"test_renamed": 500.0}) for file in RECORDED.by_file})
SHARES = range(1, 21)
with_any_times = pytest.mark.parametrize(
    "times", [RECORDED, OUTDATED, CpuTimes({})], ids=["recorded", "outdated", "missing"]
)
pytestmark = pytest.mark.timeout(600)


@pytest.fixture(scope="module")
def collected():
    """The names of the cases in each file, as plain pytest finds them."""
    command = [sys.executable, "-m", "pytest", "--collect-only", "-q", "--assert=plain"]
    cases = {}
    for line in subprocess.check_output(command, cwd=ROOT, text=True).splitlines():
        file, separator, case = line.partition("::")
        if separator:
            cases.setdefault(file, []).append(case)
    return cases


def runs_of(selections, collected):
    return Counter(
        (selection.file, case)
        for selection in selections
        for case in filter(selection.contains, collected[selection.file])
    )


def every_case(collected):
    return [(file, case) for file, cases in collected.items() for case in cases]


@with_any_times
def test_shares_run_each_fixed_test_always_and_every_other_once(collected, times):
    fixed = runs_of(select(fixed_tests.FULL), collected)

    runs = runs_of([each for share in SHARES for each in plan.full_check(share, times)], collected)

    only_in_all = [case for case in every_case(collected) if case[0].startswith(plan.ONLY_IN_ALL)]
    expected = dict.fromkeys(fixed, len(SHARES)) | dict.fromkeys(only_in_all, 0)
    assert [case for case in every_case(collected) if runs[case] != expected.get(case, 1)] == []


@with_any_times
@pytest.mark.parametrize("shards", [1, 6, 17])
def test_batches_of_all_shards_run_every_test_once(collected, times, shards):
    runs = Counter()
    for shard in range(1, shards + 1):
        for batch in plan.batches(plan.shard_of_all(shard, shards, times), 3, times.estimate_s):
            runs.update(runs_of(batch, collected))

    assert [case for case in every_case(collected) if runs[case] != 1] == []


def test_full_check_includes_the_quick_check_and_all_unit_tests(collected):
    required = runs_of([*plan.quick_check(), *select(["tests/unit"])], collected)

    assert required.keys() - runs_of(select(fixed_tests.FULL), collected).keys() == set()


def test_every_fixed_name_matches_a_test(collected):
    assert [name for name in fixed_tests.FULL if not runs_of(select([name]), collected)] == []


def test_every_portable_name_matches_a_test(collected):
    names = portable_tests.PORTABLE + portable_tests.EXCEPT

    assert [name for name in names if not runs_of(select([name]), collected)] == []


def test_added_and_deleted_files_move_no_other_test(monkeypatch):
    before = [set(plan.full_check(share, RECORDED)) for share in SHARES]
    added, deleted = "tests/compat/test_added.py", "tests/compat/test_bad_input.py"
    files = [Selection(added), *(each for each in select(["tests"]) if each.file != deleted)]
    monkeypatch.setattr(plan, "select", lambda names: files if "tests" in names else select(names))

    moved = [before[share - 1] ^ set(plan.full_check(share, RECORDED)) for share in SHARES]

    assert {each.file for selections in moved for each in selections} == {added, deleted}


def test_shares_take_similar_cpu_time():
    totals = [sum(map(RECORDED.estimate_s, plan.full_check(s, RECORDED))) for s in SHARES]

    assert max(totals) < 1.1 * min(totals)


def test_consecutive_commits_select_all_shares(tmp_path):
    git = ["git", "-C", tmp_path, "-c", "user.name=test", "-c", "user.email=test@example.com"]
    subprocess.run([*git, "init", "-q"], check=True)
    shares = []
    for _ in SHARES:
        subprocess.run([*git, "commit", "--allow-empty", "--no-gpg-sign", "-qm."], check=True)
        shares.append(plan.share_of_commit(tmp_path))

    assert sorted(shares) == list(SHARES)


def test_workflow_runs_all_shards():
    job = yaml.safe_load((ROOT / ".github/workflows/ci.yml").read_text())["jobs"]["checks"]
    command, _, shards = job["steps"][-1]["run"].rpartition("/")

    assert command == ".ci/run --all --shard ${{ matrix.shard }}"
    assert job["strategy"]["matrix"] == {"shard": list(range(1, int(shards) + 1))}


def test_recorded_times_are_read_back(tmp_path):
    cases = {"test_a": 0.5, "test_b": 1.0, "test_c[two words]": 30.0}
    results = [Result(test=f"tests/x.py::{case}", cpu_s=cpu_s) for case, cpu_s in cases.items()]

    CpuTimes.measured_in(results).write(tmp_path / "times")

    expected = {"tests/x.py": FileTimes(1.5, {"test_c[two words]": 30.0})}
    assert CpuTimes.read(tmp_path / "times").by_file == expected
