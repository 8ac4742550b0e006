"""A volume of Silo, MinIO's fork, converts. Real MinIO writes it, with files in Silo's shape."""

import json
from copy import replace

import pytest

from tests.support.s3.conversion import Server, fill_small, stopped_volume
from tests.support.s3.minio import outcome
from tests.support.s3.minio_volumes import put_system_files
from tests.support.samples.minio_system import KEY, account

pytestmark = pytest.mark.timeout(600)

NEVER = "0001-01-01T00:00:00Z"
BEFORE, BOUNDARY, AFTER = (f"2026-10-0{day}T00:00:00.123456789Z" for day in (1, 2, 3))
LIVE = {"version": 1, "revokedBefore": NEVER, "expiresAt": NEVER, "updatedAt": AFTER}
USER = LIVE | {"credentials": KEY}
READER = LIVE | {"policy": "readonly"}
GRANTS = {"member": BEFORE, "again": BEFORE, "gone": BEFORE}
FILES = {
    "users/ann/identity.json": USER,
    "users/member/identity.json": USER,
    "users/gone/identity.json": LIVE | {"deleted": True, "revokedBefore": AFTER},
    "users/again/identity.json": USER | {"revokedBefore": BOUNDARY},
    "groups/writers/members.json": LIVE
    | {"status": "enabled", "members": [*GRANTS], "memberGrants": GRANTS},
    "policydb/groups/writers.json": LIVE | {"policy": "readwrite"},
    **{f"policydb/users/{name}.json": READER for name in ("ann", "gone", "again")},
    "service-accounts/of-gone/identity.json": LIVE | account("gone"),
    "service-accounts/old/identity.json": LIVE | account("again"),
    "service-accounts/new/identity.json": LIVE
    | account("again", {"siloParentRevocation": BOUNDARY}),
}
EXPIRED = {
    "users/expired/identity.json": USER | {"expiresAt": AFTER},
    "policydb/users/expired.json": READER,
    "service-accounts/of-expired/identity.json": LIVE | account("expired"),
}
RIGHTS = {"ann": "read", "member": "read write", "again": "read", "new": "read"}
NAMES = (*RIGHTS, "gone", "of-gone", "old", "expired", "of-expired")


def silo_volume(directory, files):
    def fill(store):
        fill_small(store)
        texts = {f"config/iam/{path}": json.dumps(content) for path, content in files.items()}
        put_system_files(store, directory / "drive1", texts)

    return Server(directory, stopped_volume(directory, fill).drives)


def rights(store):
    """Return the rights of each key that the store knows."""
    found = {}
    for name in NAMES:
        s3 = replace(store, access_key=name, secret_key=KEY["secretKey"]).client()
        outcomes = {
            "read": outcome(s3.get_object, Bucket="photos", Key="cat"),
            "write": outcome(s3.put_object, Bucket="photos", Key="new"),
        }
        if outcomes["read"] != "InvalidAccessKeyId":
            found[name] = " ".join(right for right, result in outcomes.items() if result == "ok")
    return found


def plan(server, exit_code):
    done = server.run("plan", "--json")
    assert done.returncode == exit_code, done.stdout + done.stderr
    return json.loads(done.stdout)["findings"]


def test_deletions_need_no_flag_and_stay_in_force(tmp_path):
    server = silo_volume(tmp_path, FILES)
    notes = [row["message"] for row in plan(server, 0) if "Silo" in row["message"]]
    for subject in ("('gone')", "'of-gone'", "'old'", "'again' is not added to the group"):
        assert any(subject in note for note in notes), notes
    with server.serving():
        assert rights(server.store) == RIGHTS
    assert all(note in server.log for note in notes), server.log


def test_expired_user_is_a_loss_and_gets_no_access(tmp_path):
    server = silo_volume(tmp_path, FILES | EXPIRED)
    losses = [row["message"] for row in plan(server, 1) if row["needs_acceptance"]]
    assert len(losses) == 2
    refusal = server.refusal()
    assert all("'expired'" in loss and loss in refusal for loss in losses)
    with server.serving("--accept-lost-settings"):
        assert rights(server.store) == RIGHTS
