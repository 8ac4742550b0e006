"""Conversions by 0.8.0, which read neither LDAP's variables nor MinIO's stored region."""

import json

import pytest

from tests.support.cluster.nodes import REPOSITORY
from tests.support.cluster.releases import RELEASE_0_8_0, checkout
from tests.support.s3.conversion import (
    LOCAL_KEYS,
    Server,
    fill_with_keys,
    mc,
    named_keys,
    stopped_volume,
    working_keys,
)
from tests.support.s3.start_inputs import REGION, fs_volume, write_files

pytestmark = pytest.mark.timeout(600)

LDAP = {"MINIO_IDENTITY_LDAP_SERVER_ADDR": "127.0.0.1:1"}
ETCD = {"MINIO_ETCD_ENDPOINTS": "http://127.0.0.1:1"}


@pytest.mark.parametrize("drive_count", [1, pytest.param(4, marks=pytest.mark.long)])
def test_doctor_names_converted_keys_until_they_are_disabled(tmp_path, drive_count):
    written = stopped_volume(
        tmp_path, lambda store: fill_with_keys(store, tmp_path), drive_count=drive_count
    )
    server = Server(tmp_path, written.drives)
    server.tree = checkout(RELEASE_0_8_0, tmp_path)
    with server.serving(**LDAP):
        assert working_keys(server.store) == LOCAL_KEYS
        mc(server.store, tmp_path, "mc admin user add store later later-secret")

    server.tree = REPOSITORY
    with server.serving():
        assert named_keys(server) == set()
    with server.serving(**ETCD):
        assert named_keys(server) == LOCAL_KEYS
    with server.serving(**LDAP):
        assert named_keys(server) == {"ann", "of-ann"}
        assert working_keys(server.store) == LOCAL_KEYS
        mc(server.store, tmp_path, "mc admin user add store ann another-secret")
        assert named_keys(server) == {"of-ann"}
        mc(server.store, tmp_path, "mc admin user disable store ann")
        assert named_keys(server) == set()


def test_interrupted_conversion_continues_without_the_stored_region(tmp_path):
    drive = fs_volume(tmp_path / "drive")
    stored = {"site": {"_": [{"key": "region", "value": REGION}]}}
    write_files(drive, {".minio.sys/config/config.json": json.dumps(stored)})
    server = Server(tmp_path, [drive])
    server.tree = checkout(RELEASE_0_8_0, tmp_path)
    server.kill_at("convert.before_finish")

    server.tree = REPOSITORY
    plan = server.run("plan")
    assert plan.returncode == 0, plan.stdout
    assert "is not carried over: 'site'" in plan.stdout
    server.kill_at("convert.before_finish")
    with server.serving() as s3:
        assert "is not carried over: 'site'" in server.log
        assert not s3.get_bucket_location(Bucket="texts")["LocationConstraint"]

    plan = server.run("plan").stdout
    assert "what a new conversion would do" in plan
    assert "'site'" not in plan
