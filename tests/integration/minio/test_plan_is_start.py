"""Random flags, variables and drives go through `sos minio plan`, and then through the start.

Each case is one store's history. Its later starts find what the earlier ones have left, such as a
converted volume. SOS_PLAN_SEEDS=FIRST-LAST runs other histories.
"""

import json
import os
import shutil
import socket

import pytest

from tests.support.cluster.nodes import free_ports
from tests.support.cluster.objects import until
from tests.support.faults.points import armed
from tests.support.s3.conversion import Server, backdate, fill_small, keys
from tests.support.s3.minio import serve_minio
from tests.support.s3.minio_volumes import program
from tests.support.s3.planned_start import PlannedStart
from tests.support.s3.start_inputs import (
    CANARY,
    KMS_KEY,
    REGION,
    Input,
    Kind,
    Pool,
    erasure_volume,
    fs_volume,
    unrepresented,
    write_files,
)
from tests.support.seeds import seed_of

pytestmark = pytest.mark.timeout(600)


def setting(**variables):
    return [Input(Kind.VALID, "", (), tuple(variables.items()))]


def folders(start, count):
    paths = [start.root / f"d{number}" for number in range(count)]
    for path in paths:
        path.mkdir()
    return paths


def volume(start):
    start.drives = [fs_volume(start.root / "d")]


def plain_files(start):
    start.variables["MINIO_VOLUMES"] = str(write_files(start.root / "d", {"texts/a.txt": "a"}))


def volume_with_a_loss(start):
    start.drives = [fs_volume(start.root / "d", loses_setting=True)]


def stored_configuration(start):
    url = f"http://127.0.0.1:{start.unused_port}"
    subsystems = {
        "site": {"region": REGION},
        "notify_webhook": {"enable": "on", "endpoint": url, "auth_token": CANARY},
        "identity_openid": {"config_url": f"{url}/x", "client_id": "a", "client_secret": CANARY},
    }
    document = {
        name: {"_": [{"key": key, "value": text} for key, text in values.items()]}
        for name, values in subsystems.items()
    }
    volume(start)
    write_files(start.drives[0], {".minio.sys/config/config.json": json.dumps(document)})


def interrupted_conversion(start):
    volume(start)
    with start.process(SOS_FAILPOINTS=armed("convert.before_finish=kill")) as process:
        assert process.wait(180)
    assert (start.root / "d/.sos/.conversion/unfinished").exists()


def absent_directory(start):
    start.drives = [start.root / "new/d"]


def empty_drives(start):
    folders(start, 3)
    start.drives = [f"{start.root}/d{{0...2}}"]


def drives_with_other_data(start):
    start.drives = folders(start, 3)
    write_files(start.drives[1], {"notes.txt": "a"})


def erasure_set(start):
    start.drives = erasure_volume(folders(start, 4))


def incomplete_erasure_set(start):
    start.drives = erasure_volume(folders(start, 4))[:3]


def other_drives(start):
    start.drives = [*folders(start, 1), "--convert-from", fs_volume(start.root / "old")]


def url_of_one_host(start):
    start.drives = [f"http://127.0.0.1:{start.port}{fs_volume(start.root / 'd')}"]


def two_hosts(start):
    ports = (start.port, start.second_port)
    start.drives = [f"http://127.0.0.1:{port}{start.root}/{port}" for port in ports]
    start.second_host = True


def volumes_on_two_hosts(start):
    two_hosts(start)
    erasure_volume([start.root / str(port) for port in (start.port, start.second_port)])


DRIVES = (
    *(volume, plain_files, volume_with_a_loss, interrupted_conversion, absent_directory),
    *(empty_drives, drives_with_other_data, erasure_set, incomplete_erasure_set, other_drives),
    *(url_of_one_host, two_hosts, volumes_on_two_hosts, stored_configuration),
)


def cases():
    first, _, last = os.environ.get("SOS_PLAN_SEEDS", "").partition("-")
    return range(int(first), int(last or first) + 1) if first else range(len(DRIVES))


def write_as_minio(drive):
    """MinIO in FS mode has run again, and has stored an object."""
    (drive / "texts/later.txt").write_text("later")
    os.utime(drive / ".minio.sys/format.json", (1.1e9, 1.1e9))


def test_every_declared_kind_of_variable_is_drawn():
    assert unrepresented() == set()


@pytest.mark.long_except("0", "1", "2")
@pytest.mark.parametrize("case", cases())
def test_a_start_does_what_its_plan_says(tmp_path, case):
    start = PlannedStart(tmp_path)
    ports = {"unused_port": start.unused_port, "console_port": start.console_port}
    pool = Pool(tmp_path / "files", seed_of(case), **ports)
    DRIVES[case % len(DRIVES)](start)

    inputs = pool.draw(valid=3, ignored=2, invalid=3)
    plan = start.compare(inputs)
    for given in inputs:  # One run names every mistake.
        listed = {Kind.IGNORED: plan["warnings"], Kind.INVALID: plan["obstacles"]}.get(given.kind)
        is_read = not (start.second_host and given.subject == "SOS_ACCEPT_LOSS")  # None converts.
        if listed is not None and is_read:
            assert any(given.subject in text for text in listed), (given, plan)
    start.compare([given for given in inputs if given.kind is not Kind.INVALID])
    if (start.root / "d/.minio.sys").exists() and pool.random.random() < 0.3:
        write_as_minio(start.root / "d")
    start.compare(pool.draw(valid=4, ignored=1))


def test_one_plan_has_the_refusals_of_every_stage(tmp_path):
    start = PlannedStart(tmp_path)
    volume_with_a_loss(start)
    start.variables |= {"MINIO_ROOT_USER": "", "MINIO_ROOT_PASSWORD": ""}
    with socket.create_server(("127.0.0.1", start.port)):
        plan = start.plan(setting(MINIO_WORM="on", SOS_GATEWAYS="many"))
    causes = ("MINIO_WORM", "SOS_GATEWAYS", "MINIO_ROOT_PASSWORD", "in use", "accept-lost-settings")
    assert plan["code"] == 2
    assert len(plan["obstacles"]) == len(causes)
    assert all(cause in text for cause, text in zip(causes, plan["obstacles"], strict=True))


def test_a_plan_compares_the_variables_with_an_existing_store(tmp_path):
    start = PlannedStart(tmp_path)
    absent_directory(start)
    start.variables |= {"MINIO_KMS_SECRET_KEY": f"key:{KMS_KEY}", "MINIO_SITE_REGION": REGION}
    webhook = setting(
        MINIO_NOTIFY_WEBHOOK_ENABLE="on",
        MINIO_NOTIFY_WEBHOOK_ENDPOINT=f"http://127.0.0.1:{start.unused_port}",
    )
    assert start.compare(webhook)["action"] == "create"
    plan = start.compare(setting(MINIO_KMS_SECRET_KEY="", MINIO_SITE_REGION=""))
    region, key = plan["obstacles"]
    assert ("formed with region" in region, "needs master key" in key) == (True, True)
    assert start.compare(setting(MINIO_KMS_SECRET_KEY=""))["obstacles"] == [key]
    plan = start.compare(setting(MINIO_DEFAULT_BUCKETS="proof:download"))
    assert [text.split()[1] for text in plan["warnings"]] == ["existing", "the"]


def test_a_plan_reports_writes_of_minio_after_the_conversion(tmp_path):
    start = PlannedStart(tmp_path)
    volume(start)
    start.compare()
    write_as_minio(start.drives[0])
    (obstacle,) = start.compare()["obstacles"]
    assert "MinIO has written since the conversion" in obstacle
    plan = start.compare(setting(SOS_IGNORE_MINIO_WRITES="true"))
    assert (plan["action"], plan["converted"], len(plan["warnings"])) == ("review", True, 1)


def test_a_plan_names_writes_of_minio_before_what_the_node_would_refuse(tmp_path):
    start = PlannedStart(tmp_path)
    volume(start)
    start.compare(setting(MINIO_KMS_SECRET_KEY=f"key:{KMS_KEY}"))
    write_as_minio(start.drives[0])
    writes, key = start.compare()["obstacles"]
    assert ("MinIO has written" in writes, "needs master key" in key) == (True, True)


def test_a_plan_reads_the_cluster_key_as_the_start_does(tmp_path):
    start = PlannedStart(tmp_path)
    two_hosts(start)
    start.compare(setting(MINIO_KMS_SECRET_KEY=f"key:{KMS_KEY}"))
    assert "cannot read the cluster key" in start.compare()["obstacles"][0]


def test_a_plan_refuses_to_turn_off_the_tls_that_the_drives_require(tmp_path):
    start = PlannedStart(tmp_path)
    empty_drives(start)
    with start.process():
        until(lambda: len([*start.root.glob("*/node-tls")]) == 3, "the drives require TLS", 120)
    (obstacle,) = start.compare(setting(SOS_NODE_TLS="off"))["obstacles"]
    assert "--node-tls off" in obstacle

    for path in start.root.glob("*/node-tls"):  # A node writes this file after the catalog.
        path.unlink()
    assert start.plan(setting(SOS_NODE_TLS="off"))["obstacles"] == [obstacle]


def test_a_plan_refuses_the_store_of_an_interrupted_conversion_as_a_drive(tmp_path):
    start = PlannedStart(tmp_path)
    interrupted_conversion(start)
    start.drives = [start.root / "d/.sos"]
    (obstacle,) = start.compare()["obstacles"]
    assert "holds an unfinished conversion" in obstacle


def test_a_plan_counts_the_drives_of_an_existing_store(tmp_path):
    start = PlannedStart(tmp_path)
    start.drives = folders(start, 3)
    start.compare()
    shutil.rmtree(start.drives[2])
    assert any("d2 does not exist" in text for text in start.compare()["warnings"])
    shutil.rmtree(start.drives[1])
    (obstacle,) = start.plan()["obstacles"]
    assert "only 1 of the store's 3 voting drives" in obstacle


@pytest.mark.parametrize(("drive_count", "is_single"), [(1, "true"), (1, "false"), (3, "false")])
def test_a_running_store_frees_only_its_own_ports(tmp_path, drive_count, is_single):
    server = Server(tmp_path, [tmp_path / f"d{number}" for number in range(drive_count)])
    for drive in server.drives:
        drive.mkdir()
    with server.serving(SOS_SINGLE_PROCESS=is_single):
        done = server.run("plan")
        assert done.returncode == 0, done.stdout
        (server.admin_port,) = free_ports(1)
        with socket.create_server(("127.0.0.1", server.admin_port)):
            assert "in use" in server.run("plan").stderr


def test_a_hidden_minio_frees_no_port_of_a_visible_program(tmp_path):
    server = Server(tmp_path, [fs_volume(tmp_path / "d")])
    (tmp_path / "d/.minio.sys/format.json").touch()
    with socket.create_server(("127.0.0.1", server.admin_port)):
        assert "in use" in server.run("plan").stderr


def test_a_minio_on_other_drives_frees_no_port(tmp_path):
    server = Server(tmp_path, [fs_volume(tmp_path / "d")])
    with serve_minio(tmp_path, program=program("2025.01"), port=server.port):
        assert "in use" in server.run("plan").stderr


def test_a_plan_states_the_short_wait_after_minios_stop(tmp_path):
    server = Server(tmp_path, [fs_volume(tmp_path / "d")])
    assert "to make sure" not in server.run("plan").stdout
    layout = tmp_path / "d/.minio.sys/format.json"
    layout.touch()
    modified_ns = layout.stat().st_mtime_ns
    plan = server.run("plan", MINIO_SCANNER_SPEED="slowest").stdout
    assert "wait up to 17 s to make sure that MinIO has stopped" in plan
    assert "MINIO_SCANNER_SPEED" in plan
    assert "ignored" not in plan
    with server.serving(MINIO_SCANNER_SPEED="slowest"):
        assert "waiting 17 s to make sure that MinIO has stopped" in server.log
    assert layout.stat().st_mtime_ns == modified_ns
    assert json.loads(server.run("plan", "--json").stdout)["action"] == "serve"


def test_urls_of_several_hosts_lead_to_an_import(tmp_path):
    start = PlannedStart(tmp_path)
    volumes_on_two_hosts(start)
    (obstacle,) = start.compare()["obstacles"]
    assert "`sos import --from" in obstacle
    server = Server(tmp_path, start.drives)
    done = server.run("cleanup", "--dry-run")
    assert (done.returncode, "`sos import`" in done.stderr) == (2, True), done.stderr


def test_a_cleanup_reads_its_drives_as_the_server_does(tmp_path):
    start = PlannedStart(tmp_path)
    url_of_one_host(start)
    server = Server(tmp_path, start.drives)
    with start.process():
        until(lambda: server.run("cleanup", "--dry-run").returncode == 0, "a dry run passes", 120)
        server.drives = []
        for name in ("MINIO_VOLUMES", "MINIO_OPTS"):
            done = server.run("cleanup", "--dry-run", **{name: start.drives[0]})
            assert "A cleanup would delete" in done.stdout, done.stderr


def test_a_plan_beside_the_real_minio_names_what_the_start_then_does(tmp_path):
    server = Server(tmp_path, [tmp_path / "drive"])
    issuer = {
        "MINIO_IDENTITY_OPENID_CONFIG_URL": f"https://127.0.0.1:{server.admin_port}/configuration",
        "MINIO_IDENTITY_OPENID_CLIENT_ID": "storage",
    }
    with serve_minio(tmp_path, program=program("2025.01"), port=server.port) as minio:
        fill_small(minio)
        done = server.run("plan", MINIO_ROOT_USER="", MINIO_ROOT_PASSWORD="", **issuer)
        assert done.returncode == 2
        assert "[refused] set both MINIO_ROOT_USER and MINIO_ROOT_PASSWORD" in done.stdout
        done = server.run("plan", **issuer)  # MinIO holds the S3 port.
        assert done.returncode == 0, done.stdout
        with socket.create_server(("127.0.0.1", server.admin_port)):
            assert "in use" in server.run("plan").stderr
        assert keys(minio.client()) == ["cat", "cat"]
    assert "this is an estimate" in done.stdout
    assert "Lost: 0" not in done.stdout
    (warning,) = (line for line in done.stdout.splitlines() if "MINIO_APPLY_OPENID" in line)
    backdate(tmp_path, 3600)
    with server.serving(**issuer) as s3:
        assert keys(s3) == ["cat", "cat"]
    assert warning.removeprefix("[lost setting] ") in server.log
