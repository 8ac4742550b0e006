"""The transaction operation ``undo``, and the history of a writer who is limited to a prefix."""

import json

import pytest

from sos.catalog.rules.history.reads import SCAN_ROWS_MAX
from sos.catalog.schema.snapshots.history_tables import key_digest
from sos.iam.access_levels import access_policy
from sos.s3.access.buckets.acl import ALL_USERS
from tests.support.cluster.identity import allow
from tests.support.s3 import snapshots
from tests.support.s3.transactions import copy, delete, element, results, transact

endpoint = snapshots.endpoint
ids = snapshots.ids
past = snapshots.past

ASK = {"x-sos-change": "true"}
ETAG = '"9dd4e461268c8034f5c8564e155c67a6"'  # of the body that ``put`` stores


def keep_history(past):
    assert past.ask("PUT /BUCKET?sos-history&keep-s=3600").status == 204


def set_versioning(past, status="Enabled"):
    body = f"<VersioningConfiguration><Status>{status}</Status></VersioningConfiguration>"
    assert past.set("versioning", body.encode()) == 200


def deleted(past, key):
    """Delete ``key``, and return the operation that undoes it."""
    response = transact(past.owner, past.name, delete(key), headers=ASK)
    change = dict(response.headers)["x-sos-change"]
    return {"op": "undo", "key": key, "change": change, "etag": ETAG}


def header(past, key, name):
    return dict(past.ask(f"HEAD /BUCKET/{key}").headers).get(name)


def folder_writer(past, ids):
    document = access_policy("write", (past.name,), ("in/",), has_history=True)
    return ids.user(*json.loads(document)["Statement"])


def test_only_a_write_that_asks_gets_the_id_of_its_change(past):
    assert "x-sos-change" not in dict(past.put(past.owner, "a").headers)
    assert dict(past.put(past.owner, "a", ASK).headers)["x-sos-change"].isdigit()


def test_a_retry_of_an_undo_succeeds_and_a_second_undo_does_not(past):
    keep_history(past)
    undo = deleted(past, "kept")
    for _ in range(2):
        response = transact(past.owner, past.name, undo, token="once")
        assert results(response) == [{"op": "undo", "key": "kept"}]
    assert transact(past.owner, past.name, undo).status == 412


@pytest.mark.parametrize(
    "fields",
    [{"change": 5}, {"change": "-1"}, {"change": "9" * 30}, {"last_modified": "x"}, {"etag": 1}],
)
def test_a_malformed_undo_is_refused(past, fields):
    undo = {"op": "undo", "key": "kept", "change": "1"} | fields
    assert transact(past.owner, past.name, undo).code == "MalformedJSON"


def test_undo_does_not_take_an_older_version_for_a_purged_one(past):
    set_versioning(past)
    written = past.owner.request("PUT", f"/{past.name}/kept", body=b"other")
    headers = dict(written.headers)
    undo = deleted(past, "kept") | {"etag": headers["etag"]}
    assert past.ask(f"DELETE /BUCKET/kept?versionId={headers['x-amz-version-id']}").status == 204
    assert transact(past.owner, past.name, undo).code == "NoSuchVersion"
    same_bytes = undo | {"etag": ETAG, "last_modified": "2100-01-01T00:00:00.000Z"}
    assert transact(past.owner, past.name, same_bytes).code == "NoSuchVersion"


def test_under_suspended_versioning_only_the_history_can_undo(past):
    set_versioning(past)
    past.put(past.owner, "k", {"x-amz-meta-m": "older"})
    set_versioning(past, "Suspended")
    past.put(past.owner, "k")
    assert transact(past.owner, past.name, deleted(past, "k")).code == "NoSuchVersion"
    keep_history(past)
    past.put(past.owner, "k", {"x-amz-meta-m": "last"})
    assert transact(past.owner, past.name, deleted(past, "k")).status == 200
    assert header(past, "k", "x-amz-meta-m") == "last"


def test_undo_in_a_locked_bucket_removes_only_the_delete_marker(past, ids):
    set_versioning(past)
    lock = "<ObjectLockEnabled>Enabled</ObjectLockEnabled>"
    document = f"<ObjectLockConfiguration>{lock}</ObjectLockConfiguration>"
    assert past.set("object-lock", document.encode()) == 200
    past.put(past.owner, "in/k")
    version = header(past, "in/k", "x-amz-version-id")
    hold = b"<LegalHold><Status>ON</Status></LegalHold>"
    path = f"/{past.name}/in/k"
    assert past.owner.request("PUT", path, query=[("legal-hold", "")], body=hold).status == 200
    assert transact(past.owner, past.name, deleted(past, "in/k")).status == 200
    assert header(past, "in/k", "x-amz-version-id") == version
    # This writer may not delete versions, so it gets a copy.
    assert transact(folder_writer(past, ids), past.name, deleted(past, "in/k")).status == 200
    assert header(past, "in/k", "x-amz-version-id") not in (None, version)
    assert past.ask(f"GET /BUCKET/in/k?versionId={version}").status == 200


def test_undo_needs_the_rights_of_a_copy_from_the_history(past, ids):
    keep_history(past)
    undo = deleted(past, "kept")
    denied = (
        ids.client(ids.key(objects_only=True)),
        ids.user(allow(["s3:*"])),
        ids.user(allow(["s3:Get*", "s3:List*", "sos:*"])),
        folder_writer(past, ids),
        past.guest,
    )
    for client in denied:
        assert transact(client, past.name, undo).code == "AccessDenied"
        assert past.ask("GET /BUCKET/kept").status == 404
    wrong_id = undo | {"change": "1"}
    assert transact(folder_writer(past, ids), past.name, wrong_id).code == "AccessDenied"
    assert transact(ids.user(snapshots.EVERYTHING), past.name, undo).status == 200


def distinct_refusals(past, client, *undos):
    """Try each undo with its id and with wrong ones, and an undo of a key that never existed."""
    answers = set()
    for undo in (*undos, undos[0] | {"key": "out/never"}):
        for change in (undo["change"], "1", "999999"):
            response = transact(client, past.name, undo | {"change": change})
            answers.add((response.code, element(response, "Message").replace(undo["key"], "")))
    return [code for code, _ in answers]


@pytest.mark.parametrize("holder", [keep_history, set_versioning])
@pytest.mark.parametrize("may_read", [False, True])
def test_a_refusal_reveals_nothing_about_another_folder(past, ids, holder, may_read):
    holder(past)
    document = access_policy("write", (past.name,), ("in/",), has_history=True)
    reading = [allow(["s3:GetObject", "s3:ListBucket"])] if may_read else []
    user = ids.user(*json.loads(document)["Statement"], *reading)
    past.put(past.owner, "out/deleted")
    change = dict(past.put(past.owner, "out/created", ASK).headers)["x-sos-change"]
    undos = deleted(past, "out/deleted"), {"op": "undo", "key": "out/created", "change": change}
    assert distinct_refusals(past, user, *undos) == ["AccessDenied"]


def test_a_refusal_reveals_nothing_about_a_denied_history(past, ids):
    keep_history(past)
    folder = {"StringLike": {"s3:prefix": "out/*"}}
    user = ids.user(
        snapshots.EVERYTHING, allow("sos:ReadSnapshot", Effect="Deny", Condition=folder)
    )
    past.put(past.owner, "out/deleted")
    assert distinct_refusals(past, user, deleted(past, "out/deleted")) == ["AccessDenied"]
    assert past.ask("POST /BUCKET?sos-rollback&snapshot=s", user).code == "AccessDenied"
    assert transact(user, past.name, deleted(past, "kept")).status == 200


def test_a_folder_writer_reads_the_past_of_its_folder_only(past, ids):
    past.ask("DELETE /BUCKET/kept")
    writer = folder_writer(past, ids)
    listed = past.json("GET /BUCKET?sos-past&prefix=in/", client=writer)["objects"]
    assert [row["key"] for row in listed] == ["in/gone"]
    assert past.ask("GET /ALIAS/in/gone", writer).body == b"x"
    for line in (
        "GET /BUCKET?sos-past",
        "GET /BUCKET?sos-past&prefix=in",
        "GET /BUCKET?sos-snapshots",
        "GET /BUCKET?sos-diff&from=s",
        "GET /BUCKET?sos-task&id=1",
        "GET /ALIAS",
        "GET /ALIAS/kept",
        "GET /ALIAS/kept?prefix=in/",
        "PUT /BUCKET/in/copy ALIAS/kept",
        "POST /BUCKET?sos-rollback&snapshot=s&prefix=in/",
    ):
        assert past.ask(line, writer).code == "AccessDenied", line
    assert past.ask("PUT /BUCKET/in/gone ALIAS/in/gone", writer).status == 200


def test_the_diff_of_a_folder_has_no_digest_of_a_key_outside_it(past, ids):
    outside = [f"secret/{number}" for number in range(SCAN_ROWS_MAX + 100)]
    for start in range(0, len(outside), 100):
        keys = outside[start : start + 100]
        copies = [copy(key, "kept") for key in keys]
        assert transact(past.owner, past.name, *copies).status == 200
    past.put(past.owner, "in/last")
    writer = folder_writer(past, ids)
    request = "GET /BUCKET?sos-diff&from=s&prefix=in/"
    first = past.json(request, client=writer)
    assert not any(key_digest(key.encode()).hex() in first["next"] for key in outside)
    second = past.json(f"{request}&after={first['next']}", client=writer)
    assert [change["key"] for change in second["changes"]] == ["in/last"]


def allow_acls(past):
    rule = "<Rule><ObjectOwnership>ObjectWriter</ObjectOwnership></Rule>"
    controls = f"<OwnershipControls>{rule}</OwnershipControls>"
    assert past.set("ownershipControls", controls.encode()) == 200
    assert past.set("publicAccessBlock", method="DELETE") == 204


@pytest.mark.parametrize(
    ("name", "value"),
    [("x-amz-acl", "public-read"), ("x-amz-grant-read", f'uri="{ALL_USERS}"')],
)
def test_undo_restores_an_acl_only_for_a_caller_who_may_set_it(past, ids, name, value):
    keep_history(past)
    allow_acls(past)
    deny = allow(["s3:PutObject"]) | {"Effect": "Deny"}
    deny["Condition"] = {"StringEquals": {f"s3:{name}": value}}

    def undo_as(client):
        assert past.put(past.owner, "in/k", {name: value}).status == 200
        (result,) = results(transact(client, past.name, deleted(past, "in/k")))
        return past.ask("GET /BUCKET/in/k", past.guest).status, result.get("acl_dropped")

    assert undo_as(past.owner) == (200, None)
    assert undo_as(ids.user(snapshots.EVERYTHING)) == (200, None)
    assert undo_as(ids.user(snapshots.EVERYTHING, deny)) == (403, True)
    assert undo_as(folder_writer(past, ids)) == (403, True)


def test_undo_obeys_a_newer_public_access_block(past):
    keep_history(past)
    allow_acls(past)
    past.put(past.owner, "k", {"x-amz-acl": "public-read"})
    undo = deleted(past, "k")
    block = "<BlockPublicAcls>true</BlockPublicAcls>"
    document = f"<PublicAccessBlockConfiguration>{block}</PublicAccessBlockConfiguration>"
    assert past.set("publicAccessBlock", document.encode()) == 200
    for _ in range(2):  # A retry gets the same answer.
        assert results(transact(past.owner, past.name, undo, token="once"))[0]["acl_dropped"]
    assert past.ask("GET /BUCKET/k", past.guest).status == 403


def test_undo_from_the_history_satisfies_a_policy_against_overwrites(past, ids):
    keep_history(past)
    deny = allow(["s3:PutObject"]) | {"Effect": "Deny"}
    deny["Condition"] = {"Null": {"s3:if-none-match": "true"}}
    user = ids.user(snapshots.EVERYTHING, deny)
    assert transact(user, past.name, deleted(past, "kept")).status == 200
