"""The usage records of real stores, as the console and the admin API show them."""

import http.client
import os
import signal
import time
from contextlib import closing

import pytest

from sos.base.reporting.traffic import Traffic
from sos.cluster.usage.layout import DAY_S, FILE_BYTES, FILE_NAME
from sos.cluster.usage.steps import Space, Step
from tests.support.cluster.drives import WAIT_S, Machine
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.objects import until
from tests.support.cluster.operator import s3_client, succeed
from tests.support.cluster.usage import console_of, past_records, usage
from tests.support.console_client import ConsoleClient

BODY = bytes(30_000)


def upload(s3, count):
    for number in range(count):
        s3.put_object(Bucket="photos", Key=str(number), Body=BODY)


def wait_for_uploads(console, count):
    """Wait until the report has exactly ``count`` uploads, and return it."""

    def complete_report():
        report = usage(console)
        return report if report["totals"]["received_bytes"] == count * len(BODY) else None

    return until(complete_report, f"{count} uploads in the report", WAIT_S)


def wait_for_requests(console, count):
    """Wait for exactly ``count`` requests. A request counts when it ends, after its bytes."""
    until(lambda: usage(console)["totals"]["requests"] == count, f"{count} requests", WAIT_S)


def last_known(column):
    return next((value for value in reversed(column) if value is not None), None)


def test_report_covers_all_members_and_names_one_that_is_down(tmp_path):
    with Cluster(tmp_path, count=3) as cluster:
        cluster.start()
        first, _, last = cluster.nodes
        console = ConsoleClient(first).sign_in()
        s3_client(first).create_bucket(Bucket="photos")
        for count, node in enumerate(cluster.nodes, 1):
            upload(s3_client(node), count)
        wait_for_requests(console, 7)
        report = wait_for_uploads(console, 6)
        assert (report["totals"]["requests"], report["missing"]) == (7, [])
        assert 0 < report["totals"]["p50_ms"] <= report["totals"]["p99_ms"]
        until(
            lambda: last_known(usage(console)["raw_bytes"]) == first.status()["raw_bytes"],
            "the capacity of the status",
            WAIT_S,
        )

        upload(s3_client(last), 1)
        assert cluster.stop_node(last) == 0
        report = wait_for_uploads(console, 3)
        assert report["missing"] == [{"name": "n3", "reason": "unreachable"}]
        cluster.start_node(last)
        assert wait_for_uploads(console, 7)["missing"] == []


def incomplete_report(console, usage_range):
    report = usage(console, usage_range)
    return report if any(report["is_incomplete"]) and not report["missing"] else None


@pytest.mark.parametrize("loss", ["deleted file", "removed member"])
def test_report_marks_the_steps_for_which_a_member_has_no_records(tmp_path, loss):
    with Cluster(tmp_path, count=3) as cluster:
        cluster.start()
        first, _, last = cluster.nodes
        console = ConsoleClient(first).sign_in()
        s3_client(first).create_bucket(Bucket="photos")
        upload(s3_client(last), 2)
        began_s = wait_for_uploads(console, 2)["now_s"]
        until(lambda: usage(console)["now_s"] > began_s + 10, "ten recorded seconds", WAIT_S)
        assert not any(usage(console, "year")["is_incomplete"])

        if loss == "deleted file":
            assert cluster.stop_node(last) == 0
            (last.data / FILE_NAME).unlink()
            cluster.start_node(last)
        else:
            succeed(first, "member", "remove", last.name)
        report = until(lambda: incomplete_report(console, "year"), "a marked day", WAIT_S)
        assert report["totals"]["received_bytes"] == 0
        assert not any(report["is_incomplete"][:-2])


def test_member_whose_clock_is_minutes_ahead_is_counted_at_once(tmp_path):
    (clock_file := tmp_path / "clock").write_text("600")
    with Cluster(tmp_path, count=3) as cluster:
        first, _, last = cluster.nodes
        last.environment["SOS_TEST_CLOCK_FILE"] = str(clock_file)
        cluster.start()
        s3_client(first).create_bucket(Bucket="photos")
        upload(s3_client(last), 2)
        for node in (first, last):
            report = wait_for_uploads(ConsoleClient(node).sign_in(), 2)
            assert report["now_s"] == pytest.approx(time.time(), abs=60)
            assert not any(report["is_incomplete"])


@pytest.mark.parametrize("flags", [["--single-process", "true"], ["--gateways", "2"]], ids=str)
def test_clean_stop_keeps_the_last_requests_and_the_past(tmp_path, flags):
    machine = Machine(tmp_path, 1)
    del machine.variables["SOS_GATEWAYS"]
    [data] = machine.drives
    with machine.running("serve", data, *flags):
        machine.wait_ready(1)
        machine.client().create_bucket(Bucket="photos")
        for _ in range(4):  # Each connection may reach another gateway.
            upload(machine.client(), 1)
        assert machine.client().get_object(Bucket="photos", Key="0")["Body"].read() == BODY
    assert machine.sos("verify", data).returncode == 0
    past_s = int(time.time()) - 100 * DAY_S
    with past_records(data) as records:
        records.add(past_s, Step(1000, Traffic(requests=9), Space(1, 2, 3)))
    with machine.running("serve", data, *flags):
        machine.wait_ready(1)
        console = console_of(machine)
        totals = wait_for_uploads(console, 4)["totals"]
        assert (totals["requests"], totals["sent_bytes"]) == (6, len(BODY))
        year = usage(console, "year")
        day = (past_s - year["start_s"]) // DAY_S
        assert year["requests_per_s"][day - 1 : day + 2] == [None, 9, None]
    assert (data / FILE_NAME).stat().st_size == FILE_BYTES


def test_restarted_gateway_neither_repeats_nor_hides_requests(tmp_path):
    with Cluster(tmp_path, count=1, environment={"SOS_GATEWAYS": "1"}) as cluster:
        cluster.start()
        [node] = cluster.nodes
        console = ConsoleClient(node).sign_in()
        s3_client(node).create_bucket(Bucket="photos")
        upload(s3_client(node), 3)
        wait_for_requests(console, 4)
        [gateway] = [pid for name, pid in node.children().items() if "gateway" in name]
        os.kill(gateway, signal.SIGKILL)
        until(lambda: node.log_path.read_text().count("gateway.ready") == 2, "a restart", WAIT_S)
        upload(s3_client(node), 2)
        wait_for_requests(console, 6)
        assert wait_for_uploads(console, 5)["totals"]["requests"] == 6


def test_bytes_of_a_long_transfer_count_while_it_runs_and_only_once(tmp_path):
    half = bytes(32 << 20)  # More than the sockets can buffer.
    with Cluster(tmp_path, count=1) as cluster:
        cluster.start()
        [node] = cluster.nodes
        console = ConsoleClient(node).sign_in()
        s3 = s3_client(node)
        s3.create_bucket(Bucket="photos")
        target = {"Bucket": "photos", "Key": "film"}

        def total(name):
            return usage(console)["totals"][name]

        with closing(http.client.HTTPConnection(node.host, node.s3_port)) as connection:
            url = s3.generate_presigned_url("put_object", target).removeprefix(node.endpoint)
            connection.request("PUT", url, half, {"Content-Length": str(2 * len(half))})
            until(lambda: total("received_bytes") == len(half), "half of the upload", WAIT_S)
            connection.send(half)
            assert connection.getresponse().status == 200

        with closing(s3.get_object(**target)["Body"]) as download:
            download.read(len(half))
            until(lambda: total("sent_bytes") >= len(half), "half of the download", WAIT_S)
            assert total("requests") == 2
            download.read()
        until(lambda: total("requests") == 3, "the end of the download", WAIT_S)
        assert total("received_bytes") == total("sent_bytes") == 2 * len(half)


def test_drives_multiply_neither_traffic_nor_space(tmp_path):
    machine = Machine(tmp_path, 3)
    with machine.running():
        machine.wait_ready(3)
        console = console_of(machine)
        machine.client(attempts=10).create_bucket(Bucket="photos")
        for _ in range(6):
            upload(machine.client(), 1)
        assert wait_for_uploads(console, 6)["missing"] == []

        def agrees_with_status():
            report = usage(console)
            status = machine.status()
            free_bytes = pytest.approx(status["usable_bytes"], rel=0.05)
            is_same_size = last_known(report["raw_bytes"]) == status["raw_bytes"]
            return is_same_size and last_known(report["usable_bytes"]) == free_bytes

        until(agrees_with_status, "the space of the status", WAIT_S)


@pytest.mark.parametrize("make", [os.mkdir, os.mkfifo], ids=["unreadable", "hanging"])
def test_unusable_file_affects_neither_start_nor_serving_nor_stop(tmp_path, make):
    machine = Machine(tmp_path, 1)
    [data] = machine.drives
    with machine.running():
        machine.wait_ready(1)
    (data / FILE_NAME).unlink()
    make(data / FILE_NAME)
    with machine.running():
        machine.wait_ready(1)
        machine.client().create_bucket(Bucket="photos")
        upload(machine.client(), 1)
        console = console_of(machine)
        if make is os.mkdir:
            wait_for_uploads(console, 1)
            machine.wait_for("core.usage.unsaved")
        else:
            assert [row["reason"] for row in usage(console)["missing"]] == ["no_answer"]
    assert '"core.stopped"' in machine.log.read_text()


def test_totals_need_the_right_to_see_the_cluster_and_a_known_range(tmp_path):
    with Cluster(tmp_path, count=1) as cluster:
        cluster.start()
        [node] = cluster.nodes
        root = ConsoleClient(node).sign_in()

        def user_with(name, action):
            return root.new_user(name, {"Effect": "Allow", "Action": action, "Resource": "*"})

        for key, status in (
            (root.new_key(), 200),
            (user_with("watcher", "admin:ServerInfo"), 200),
            (user_with("keeper", "sos:AdminBuckets"), 200),
            (user_with("writer", "s3:*"), 403),
        ):
            user = ConsoleClient(node).sign_in(**key)
            assert user.api("GET", "cluster").status == status
            assert user.api("GET", "usage").status == status
            assert user.admin("GET", "/usage").status == status
        reader = ConsoleClient(node).sign_in(**root.new_key(read_only=True))
        assert reader.admin("GET", "/usage").status == 200  # The totals have no names.
        assert ConsoleClient(node).api("GET", "usage").status == 401
        assert node.admin("/usage")[0] == 403
        assert len(root.admin("GET", "/usage", {"range": "month"}).json["p99_ms"]) == 720
        assert root.admin("GET", "/usage", {"range": "week"}).status == 400
        assert root.api("GET", "usage?range=week").status == 400
