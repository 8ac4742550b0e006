"""A restored copy has its original's root key, and commands still tell the two apart."""

import base64
import json
import shutil
from copy import replace
from functools import partial
from types import SimpleNamespace

import pytest

from sos.config.addresses_file import read_addresses, write_addresses
from tests.support.cluster import shell
from tests.support.cluster.drives import Machine
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster, free_ports
from tests.support.cluster.objects import until

MASTER_KEY = bytes(range(32))
SECRET = {"SOS_ROOT_SECRET_KEY": ROOT_SECRET_KEY}


def minio_variables(key=MASTER_KEY):
    return {
        "MINIO_ROOT_USER": ROOT_ACCESS_KEY,
        "MINIO_ROOT_PASSWORD": ROOT_SECRET_KEY,
        "MINIO_KMS_SECRET_KEY": f"main:{base64.b64encode(key).decode()}",
    }


def aws_variables(url, access_key=ROOT_ACCESS_KEY, secret_key=ROOT_SECRET_KEY):
    keys = {"AWS_ACCESS_KEY_ID": access_key, "AWS_SECRET_ACCESS_KEY": secret_key}
    return {"AWS_ENDPOINT_URL": url, **keys}


def run_at(port, line, code=0, **variables):
    done = shell.run(line, default_port=port, **variables)
    assert done.code == code, done
    return done


@pytest.fixture(scope="module")
def sites(tmp_path_factory):
    """The original runs at the default address. The copy is in MinIO mode."""
    root = tmp_path_factory.mktemp("sites")
    variables = {
        "SOS_BUCKETS": "photos",
        "SOS_MASTER_KEY": MASTER_KEY.hex(),
        "SOS_ADMIN_AUTH": "all",
        "SOS_REGION": "eu-west-3",
    }
    with Cluster(root, count=1, environment=variables) as cluster:
        (original,) = cluster.nodes
        cluster.start_node(original)
        until(lambda: '"core.ready"' in original.log_path.read_text(), "the node is ready", 90)
        run = partial(run_at, original.admin_port)
        run(f"backup create {root}/backup --no-encryption --data {original.data}")
        machine = Machine(root, 1)
        machine.variables |= minio_variables()
        for name in ("unstarted", "copy"):
            run(f"restore {root}/backup --data {root / name}", **minio_variables())
        with machine.running("minio", "server", root / "copy"):
            until(lambda: '"core.ready"' in machine.log.read_text(), "the copy is ready", 90)
            copy = read_addresses(root / "copy")
            yield SimpleNamespace(root=root, run=run, original=original, copy=copy)


def snapshots(sites, flags="", **variables):
    listing = json.loads(sites.run(f"snapshot list photos --json {flags}", **variables).out)
    return {row["name"] for row in listing["snapshots"]}


def holders(sites, name):
    places = {"original": sites.original.data, "copy": sites.root / "copy"}
    return [site for site, data in places.items() if name in snapshots(sites, f"--data {data}")]


def test_every_restore_makes_another_cluster(sites):
    lines = (f"status --json --data {data}" for data in (sites.original.data, sites.root / "copy"))
    assert len({json.loads(sites.run(line).out)["cluster_id"] for line in lines}) == 2


@pytest.mark.parametrize("state", ["never started", "stopped", "address taken over"])
def test_the_directory_of_a_copy_never_changes_the_original(sites, tmp_path, state):
    shutil.copy(sites.root / "unstarted" / "identity", tmp_path)
    shutil.copy(sites.original.data / "root-keys", tmp_path)  # A copy has the same keys.
    if state == "stopped":
        address = f"127.0.0.1:{free_ports(1)[0]}"
        urls = dict.fromkeys(("admin_url", "s3_url"), f"http://{address}")
        write_addresses(tmp_path, replace(sites.copy, admin_address=address, **urls))
    elif state == "address taken over":
        write_addresses(tmp_path, read_addresses(sites.original.data))

    restore = f"restore {sites.root}/backup"
    for line in (
        "bucket delete photos --force",
        f"{restore} --bucket photos --into more",
        f"{restore} --missing",
    ):
        assert "does not belong" in sites.run(f"{line} --data {tmp_path}", 1).err
    sites.run("bucket delete photos --force", 1, SOS_DATA=tmp_path)
    code = 2 if state == "never started" else 1
    sites.run(f"snapshot create photos wrong --data {tmp_path}", code)

    assert holders(sites, "wrong") == []
    buckets = json.loads(sites.run("bucket list --json", **SECRET).out)
    assert [row["name"] for row in buckets] == ["photos"]


def test_a_stopped_member_still_provides_the_keys_of_its_own_cluster(sites, tmp_path):
    for name in ("identity", "root-keys"):
        shutil.copy(sites.original.data / name, tmp_path)
    assert "is used" in sites.run(f"bucket show photos --data {tmp_path}").err


def test_the_directory_overrides_sos_admin_of_another_cluster_with_a_warning(sites):
    line = f"status --json --data {sites.original.data}"
    done = sites.run(line, SOS_ADMIN=sites.copy.admin_address)
    assert "is ignored, because --data belongs to another cluster" in done.err
    assert json.loads(done.out)["cluster_id"] == json.loads(sites.run(line).out)["cluster_id"]
    assert sites.run(line, SOS_ADMIN=f":{sites.original.admin_port}").err == ""


def test_a_stale_sos_admin_never_changes_another_cluster_than_that_of_the_directory(sites):
    line = f"bucket create stray --data {sites.root / 'unstarted'}"
    done = sites.run(line, 1, SOS_ADMIN=f":{sites.original.admin_port}", **SECRET)
    assert "does not belong" in done.err
    assert "stray" not in sites.run("bucket list", **SECRET).out


def test_snapshot_commands_follow_the_admin_address(sites):
    sites.run("snapshot create photos one", SOS_ADMIN=f":{sites.original.admin_port}", **SECRET)
    flag = f"--admin {sites.copy.admin_address}"
    others = {"SOS_DATA": sites.original.data, **aws_variables(sites.original.endpoint)}
    sites.run(f"snapshot create photos two {flag}", **others)

    assert (holders(sites, "one"), holders(sites, "two")) == (["original"], ["copy"])
    assert flag in sites.run(f"snapshot rollback photos two --yes {flag}", **others).out
    assert "two" in snapshots(sites, flag, **aws_variables(sites.original.endpoint))
    assert "two" in snapshots(
        sites, SOS_ADMIN=sites.copy.admin_address, SOS_DATA=sites.original.data
    )


def test_a_change_is_refused_while_two_clusters_are_named(sites):
    original, admin = sites.original, sites.copy.admin_address
    key = json.loads(sites.run(f"key create --access write --json --admin {admin}", **SECRET).out)
    limited = aws_variables(sites.copy.s3_url, key["access_key"], key["secret_key"])
    for flags, variables in (
        ("", {"SOS_ADMIN": admin, "SOS_DATA": original.data}),
        ("", {"SOS_ADMIN": admin, **aws_variables(original.endpoint)}),
        ("", {"SOS_DATA": sites.root / "unstarted", **aws_variables(original.endpoint)}),
        ("", {"SOS_DATA": original.data, **limited}),
        (f"--data {original.data} --admin {admin}", {}),
        (f"--endpoint {original.endpoint} --admin {admin}", SECRET),
    ):
        for line in (
            "snapshot create photos torn",
            "bucket history photos --disable",
            "bucket fork photos forked",
            *(() if "--endpoint" in flags else ["bucket delete photos --force"]),
        ):
            assert "different clusters" in sites.run(f"{line} {flags}", 2, **variables).err
    assert holders(sites, "torn") == []


def test_variables_that_agree_or_are_overridden_do_not_refuse(sites):
    original = sites.original
    variables = {"SOS_DATA": original.data, **aws_variables(original.endpoint)}
    for name, port in (("agreed", original.admin_port), ("unreachable", free_ports(1)[0])):
        assert not sites.run(
            f"snapshot create photos {name}", SOS_ADMIN=f":{port}", **variables
        ).err
        assert holders(sites, name) == ["original"]
    sites.run(f"snapshot create photos flag --data {sites.root}/copy", **variables)
    assert holders(sites, "flag") == ["copy"]


def test_an_admin_port_that_hides_its_cluster_is_reported(sites):
    key = json.loads(sites.run(f"key create --json --data {sites.root}/copy").out)
    variables = aws_variables(sites.copy.s3_url, key["access_key"], key["secret_key"])
    variables["SOS_ADMIN"] = f":{sites.original.admin_port}"
    assert "cannot be compared" in sites.run("snapshot list photos", **variables).err


@pytest.mark.parametrize("drives", ["d{1...4}", "sd{a...d}"])
def test_a_range_of_drives_is_not_restored_as_one_directory(sites, tmp_path, drives):
    sites.run(f"restore {sites.root}/backup --data {tmp_path}/{drives}", 2)
    assert not list(tmp_path.iterdir())


def test_a_restore_without_minios_variables_names_both_commands(sites, tmp_path):
    advice = sites.run(f"restore {sites.root}/backup --data {tmp_path}/new").out
    for command in ("sos serve", "sos minio server"):
        assert f"  {command} {tmp_path}/new\n" in advice
    assert "MINIO_NOTIFY_WEBHOOK_" in advice
    assert " 1 bucket, " in advice


def test_a_restore_reads_minios_variables(sites, tmp_path):
    line, data = f"restore {sites.root}/backup --data {tmp_path}/new", tmp_path / "new"
    assert "needs master key" in sites.run(line, 2, **minio_variables(MASTER_KEY[::-1])).err
    assert "expected NAME:KEY" in sites.run(line, 2, MINIO_KMS_SECRET_KEY="short").err
    assert not data.exists()

    variables = minio_variables() | {"MINIO_ROOT_USER": "another"}
    (tmp_path / "env").write_text("".join(f"{name}={text}\n" for name, text in variables.items()))
    advice = sites.run(line, MINIO_CONFIG_ENV_FILE=tmp_path / "env").out
    assert f"sos minio server {data}\n" in advice
    assert f"replace the backup's root user, {ROOT_ACCESS_KEY}" in advice
    assert f"sos lifecycle resume --data {data}" in advice
    assert f"{data}/root-keys" in advice


@pytest.mark.parametrize("line", ["user list", "bucket history photos"])
def test_both_ports_accept_the_variables_in_place_of_root_keys(sites, tmp_path, line):
    for name in ("identity", "addresses"):
        shutil.copy(sites.root / "copy" / name, tmp_path)
    for variables in (minio_variables(), SECRET):
        sites.run(line, MINIO_VOLUMES=tmp_path, **variables)
        sites.run(f"{line} --data {tmp_path}", **variables)
