"""The forecast of a real node whose file has past records."""

import time

import pytest

from sos.cluster.usage.steps import Space, Step
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.operator import run, run_json
from tests.support.cluster.usage import past_records

HOUR_S = 3600
DAY_S = 24 * HOUR_S


def restart_with_growth(cluster, *, days, days_left, used_hours=lambda age: -age):
    """Give the only node ``days`` of records in which its real free space was used up.

    ``used_hours`` returns the use of ``age`` hours ago, in hours of growth above the present use.
    """
    (node,) = cluster.nodes
    status = cluster.wait(
        lambda: (found := node.status())["raw_bytes"] and found, "the space is known"
    )
    assert status["forecast"] is None
    cluster.stop_node(node)
    (node.data / "usage_records").unlink(missing_ok=True)
    hourly_bytes = status["usable_bytes"] // (days_left * 24)
    now_s = int(time.time())
    with past_records(node.data) as records:
        for age in range(days * 24, -1, -1):
            usable_bytes = status["usable_bytes"] - round(used_hours(age) * hourly_bytes)
            space = Space(usable_bytes, status["raw_bytes"], status["raw_used_bytes"])
            records.add(now_s - age * HOUR_S, Step(covered_ms=HOUR_S * 1000, space=space))
    cluster.start()
    cluster.wait(lambda: node.status()["forecast"], "the records are loaded")
    cluster.wait(lambda: run(node, "doctor").exit_code == 0, "the first checks end")
    return node


@pytest.fixture
def cluster(tmp_path):
    with Cluster(tmp_path, count=1) as cluster:
        cluster.start()
        yield cluster


def notes_of(node):
    findings = run_json(node, "doctor", "--strict")
    return [row for row in findings if row["code"] == "store-will-be-full-soon"]


def test_status_gives_a_distant_date_without_a_note(cluster):
    node = restart_with_growth(cluster, days=8, days_left=150)

    forecast = run_json(node, "status")["forecast"]
    # Other programs use the same disk meanwhile.
    assert forecast["full_in_s"] == pytest.approx(150 * DAY_S, rel=0.5)
    assert (forecast["observed_days"], forecast["is_soon"]) == (7, False)
    first_line = run(node, "status").stdout.splitlines()[0]
    assert first_line.startswith("healthy")
    assert " usable, full in about " in first_line
    assert first_line.endswith(" months")
    assert notes_of(node) == []


def test_monthly_purge_is_found_in_days_older_than_the_hours(cluster):
    def used_hours(age):
        """Use grows steadily. Half of it was purged 20, 50 and 80 days ago."""
        return (-age + (-age + 20 * 24) % (30 * 24) - 20 * 24) / 2

    node = restart_with_growth(cluster, days=90, days_left=150, used_hours=used_hours)

    forecast = node.status()["forecast"]
    hourly_bytes = node.status()["usable_bytes"] / (150 * 24)
    assert forecast["growth_bytes_per_day"] == pytest.approx(12 * hourly_bytes, rel=0.3)
    assert forecast["observed_days"] == pytest.approx(50, abs=2)


def test_doctor_notes_a_near_date_and_still_passes(cluster):
    node = restart_with_growth(cluster, days=8, days_left=21)

    (note,) = notes_of(node)
    assert (note["severity"], note["fails_strict"]) == ("note", False)
    assert note["what"].startswith("the store will be full in about three weeks: ")
    assert "full in about three weeks" in run(node, "status").stdout
    assert node.status()["health"] == "healthy"
