"""`sos doctor` names the keys that 0.8.0 converted although LDAP or etcd had replaced them."""

import json
import re

import pytest

from tests.support.cluster.nodes import REPOSITORY
from tests.support.cluster.releases import RELEASE_0_8_0, checkout
from tests.support.s3.conversion import (
    LOCAL_KEYS,
    Server,
    fill_with_keys,
    mc,
    stopped_volume,
    working_keys,
)

pytestmark = pytest.mark.timeout(600)

LDAP = {"MINIO_IDENTITY_LDAP_SERVER_ADDR": "127.0.0.1:1"}
ETCD = {"MINIO_ETCD_ENDPOINTS": "http://127.0.0.1:1"}


def named_keys(server):
    findings = json.loads(server.doctor("--json").stdout)
    named = [row for row in findings if row["code"] == "converted-keys-were-locked-out"]
    assert all(row["fails_strict"] and row["severity"] == "note" for row in named)
    return {name for row in named for name in re.findall(r"'([\w-]+)'", row["what"])}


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
