"""The snapshot API and aliases over HTTP: answers, retries, bad input and permissions."""

import asyncio
import json
from concurrent.futures import ThreadPoolExecutor
from copy import replace

import pytest

from sos.catalog.rules.buckets.lifecycle import is_paused
from sos.catalog.schema.security.identities import IdentityKind
from sos.s3.access.reports.explain import explain
from sos.service.buckets import snapshots as bucket_snapshots
from tests.support.cluster.identity import allow, policy
from tests.support.s3 import snapshots
from tests.support.s3.accounts import OWNED_BY_WRITERS
from tests.support.s3.routes import FORMS, Route, plain
from tests.support.s3.snapshots import EVERYTHING
from tests.support.s3.transactions import element

endpoint = snapshots.endpoint
ids = snapshots.ids
past = snapshots.past

READ, CREATE, DELETE = "sos:ReadSnapshot", "sos:CreateSnapshot", "sos:DeleteSnapshot"


def test_alias_reads_lists_and_copies_the_past(past):
    past.put(past.owner, "new")
    assert past.alias == past.fill("ALIAS")
    assert past.ask("GET /ALIAS/in/gone").body == b"x"
    assert past.ask("GET /ALIAS/new").code == "NoSuchKey"
    assert past.ask("HEAD /ALIAS").status == 200
    assert element(past.ask("GET /ALIAS/in/gone?tagging"), "Value") == "b"
    listing = past.ask("GET /ALIAS?list-type=2")
    assert (element(listing, "Key"), element(listing, "KeyCount")) == ("in/gone", "2")
    assert past.ask("PUT /BUCKET/in/gone ALIAS/in/gone").status == 200
    changes = past.json("GET /BUCKET?sos-diff&from=s")["changes"]
    assert changes == [{"key": "new", "change": "added", "size": 1}]


def test_multipart_version_is_copied_back_after_its_permanent_deletion(past):
    enabled = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
    assert past.set("versioning", enabled) == 200
    upload = element(past.ask("POST /BUCKET/big?uploads"), "UploadId")
    etag = element(
        past.ask(f"PUT /BUCKET/big?partNumber=1&uploadId={upload} ALIAS/in/gone"), "ETag"
    )
    part = f"<Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part>"
    body = f"<CompleteMultipartUpload>{part}</CompleteMultipartUpload>".encode()
    done = past.owner.request("POST", f"/{past.name}/big", query=[("uploadId", upload)], body=body)
    alias = past.json("PUT /BUCKET?sos-snapshots&name=t")["alias"]
    version = dict(done.headers)["x-amz-version-id"]
    assert past.ask(f"DELETE /BUCKET/big?versionId={version}").status == 204
    old = past.ask(f"GET /{alias}/big")
    assert (old.body, dict(old.headers).get("x-amz-version-id")) == (b"x", None)
    assert past.ask(f"PUT /BUCKET/big {alias}/big").status == 200
    assert past.ask("GET /BUCKET/big").body == b"x"


def test_lists_and_diffs_have_pages(past):
    past.put(past.owner, "new")
    past.json("PUT /BUCKET?sos-snapshots&name=t")
    cursor = past.json("GET /BUCKET?sos-snapshots&limit=1")["next"]
    assert past.names(f"&after={cursor}") == ["t"]
    assert past.names("&key=in/gone") == ["s"]
    first = past.json("GET /BUCKET?sos-diff&from=s&to=t&limit=1")
    second = past.json(f"GET /BUCKET?sos-diff&from=s&to=t&after={first['next']}")
    assert [one["change"] for one in first["changes"] + second["changes"]] == ["deleted", "added"]
    assert second["next"] is None


def test_retry_repeats_the_answer_and_not_the_effect(past):
    for line in (
        "PUT /BUCKET?sos-snapshots&name=t",
        "DELETE /BUCKET?sos-snapshots&name=t",
        "POST /BUCKET?sos-fork&target=BUCKET-fork",
        "POST /BUCKET?sos-rollback&snapshot=s",
    ):
        first = past.ask(line, headers={"amz-sdk-invocation-id": line})
        past.put(past.owner, "between")
        second = past.ask(line, headers={"amz-sdk-invocation-id": line})
        assert first.status == second.status < 300
        assert first.body == second.body
    assert past.ask("GET /BUCKET/between").status == 200
    task = json.loads(first.body)
    assert (task["state"], task["restored"], task["deleted"]) == ("done", 1, 1)
    assert past.json(f"GET /BUCKET?sos-task&id={task['id']}") == task
    assert past.ask(f"GET /BUCKET-fork?sos-task&id={task['id']}").code == "NoSuchTask"


def test_bad_requests_change_nothing(past):
    for line, code in {
        "PUT /ALIAS": "InvalidBucketName",
        "PUT /ALIAS/kept": "AccessDenied",
        "DELETE /ALIAS/kept": "AccessDenied",
        "DELETE /ALIAS?sos-snapshots&name=s": "AccessDenied",
        "GET /ALIAS?versions": "NotImplemented",
        "GET /ALIAS/kept?versionId=null": "InvalidArgument",
        "GET /BUCKET--t-s3alias/kept": "NoSuchBucket",
        "GET /---s3alias/kept": "NoSuchBucket",
        "PUT /BUCKET/k BUCKET--t-s3alias/kept": "NoSuchBucket",
        "PUT /BUCKET/k ALIAS/kept?versionId=null": "InvalidArgument",
        "PUT /BUCKET?sos-snapshots": "InvalidArgument",
        "PUT /BUCKET?sos-snapshots&name=a--b": "InvalidArgument",
        "PUT /BUCKET?sos-snapshots&name=s": "SnapshotAlreadyExists",
        f"PUT /BUCKET?sos-snapshots&name=t&at-ms={2**63 - 1}": "TimeOutsideHistory",
        f"PUT /BUCKET?sos-snapshots&name=t&ago-s={2**63 - 1}": "TimeOutsideHistory",
        "PUT /BUCKET?sos-snapshots&name=t&ago-s=1&at-ms=1": "InvalidArgument",
        "DELETE /BUCKET?name=s": "NotImplemented",
        "DELETE /BUCKET?sos-snapshots&name=t": "NoSuchSnapshot",
        "GET /BUCKET?sos-snapshots&after=x": "InvalidArgument",
        "GET /BUCKET?sos-diff&from=s&after=00": "InvalidArgument",
        "GET /BUCKET?sos-past&after=x": "InvalidArgument",
        "GET /BUCKET?sos-past&scope=x": "InvalidArgument",
        "GET /BUCKET?sos-diff&from=s&to=t": "NoSuchSnapshot",
        "POST /BUCKET?sos-rollback&snapshot=s&prefx=out/": "InvalidArgument",
        "POST /BUCKET?sos-rollback&snapshot=s&prefix=i&prefix=o": "InvalidArgument",
        "POST /BUCKET/out/?sos-rollback&snapshot=s": "NotImplemented",
        "POST /BUCKET?sos-fork&target=ALIAS": "InvalidBucketName",
        "POST /BUCKET?sos-fork&target=BUCKET": "BucketAlreadyOwnedByYou",
        "PUT /BUCKET?sos-history&keep-s=-1": "InvalidArgument",
        "PUT /BUCKET?sos-schedule&every-s=60": "InvalidArgument",
    }.items():
        assert past.ask(line).code == code, line
    assert past.names() == ["s"]
    assert element(past.ask("GET /BUCKET?list-type=2"), "KeyCount") == "1"


def test_nearly_full_disk_refuses_tasks_but_not_deletions(past, endpoint, monkeypatch):
    full = replace(endpoint.link.state, is_disk_low=True, takes_rows=False)
    monkeypatch.setattr(type(endpoint.link), "state", property(lambda _: full), raising=False)
    refused = past.ask("PUT /BUCKET/copy ALIAS/kept")
    assert refused.status >= 500
    for query in ("sos-fork&target=BUCKET-fork", "sos-rollback&snapshot=s"):
        assert past.ask(f"POST /BUCKET?{query}").status == refused.status
    assert past.ask("DELETE /BUCKET?sos-snapshots&name=s").status == 204


def test_node_with_a_wrong_clock_dates_no_change_in_a_window(past, endpoint, monkeypatch):
    assert past.ask("PUT /BUCKET?sos-history&keep-s=3600").status == 204
    skewed = replace(endpoint.link.state, is_clock_off=True)
    monkeypatch.setattr(type(endpoint.link), "state", property(lambda _: skewed), raising=False)
    assert past.ask("DELETE /BUCKET/kept").status == 503
    assert past.ask("GET /BUCKET/kept").status == 200


# --- permissions ----------------------------------------------------------------------------------
NEEDS = {
    "GET /ALIAS/in/gone": {READ},
    "GET /ALIAS": {READ},
    "PUT /BUCKET/in/copy ALIAS/in/gone": {READ},
    "GET /BUCKET?sos-snapshots": {READ},
    "GET /BUCKET?sos-diff&from=s&prefix=in/": {READ},
    "GET /BUCKET?sos-past&prefix=in/": {READ},
    "POST /BUCKET?sos-fork&target=BUCKET-fork": {READ},
    "POST /BUCKET?sos-rollback&snapshot=s&prefix=in/": {READ, CREATE},
    "PUT /BUCKET?sos-snapshots&name=t": {CREATE},
    "PUT /BUCKET?sos-history&keep-s=0": {CREATE, DELETE},
    "PUT /BUCKET?sos-schedule&every-s=0": {CREATE, DELETE},
    "DELETE /BUCKET?sos-snapshots&name=s": {DELETE},
}


def assert_has_no_access(past, client):
    for line in (*NEEDS, "GET /BUCKET--unknown-s3alias/in/gone"):
        assert past.ask(line, client).code == "AccessDenied", line


@pytest.mark.parametrize("kind", ["user", "other account"])
def test_each_operation_needs_exactly_its_actions(past, ids, kind):
    def granted(actions):
        if kind == "user":
            return ids.user(
                allow(["s3:*", *actions], [past.arn, f"{past.arn}/*", f"{past.arn}-fork"])
            )
        past.allow("s3:*", *actions)
        return past.guest

    for line, needed in NEEDS.items():
        for missing in needed:
            assert past.ask(line, granted({READ, CREATE, DELETE} - {missing})).status == 403, line
        assert past.ask(line, granted(needed)).status < 300, line


def test_only_admin_keys_without_prefixes_have_access(past, ids):
    for limit in ("read_only", "objects_only"):
        assert_has_no_access(past, ids.client(ids.key(**{limit: True})))
    assert_has_no_access(past, ids.client(ids.key(buckets=(past.name,), prefixes=("in/",))))
    admin = ids.client(ids.key(buckets=(past.name, f"{past.name}-fork")))
    assert past.ask("POST /BUCKET?sos-fork&target=elsewhere", admin).status == 403
    for line in NEEDS:
        assert past.ask(line, admin).status < 300, line


def test_bucket_limit_covers_short_aliases_and_copy_sources(past, ids):
    for line in ("PUT /BUCKET-a", "PUT /BUCKET-b", "PUT /BUCKET-a/k"):
        assert past.ask(line).status == 200
    alias = past.json(f"PUT /BUCKET-a?sos-snapshots&name={'n' * 63}")["alias"]
    for suffixes, status in (("b", 403), ("ab", 200)):
        client = ids.client(ids.key(buckets=tuple(f"{past.name}-{one}" for one in suffixes)))
        assert past.ask(f"GET /{alias}/k", client).status == status
        assert past.ask(f"PUT /BUCKET-b/k {alias}/k", client).status == status


def test_policies_written_for_s3_do_not_grant_the_past(past):
    for fields in (
        {"Action": "*"},
        {"NotAction": "s3:PutBucketAcl"},
        {"Action": "*", "Principal": "*"},
    ):
        past.set_policy({"Effect": "Allow", **fields})
        assert_has_no_access(past, past.guest)
    for name, status in ((past.name, 200), (past.alias, 403)):
        assert (
            plain(past.guest, Route(method="GET", path=f"/{name}/kept", status=0)).status == status
        )
    assert past.set("policy", policy(allow(READ, past.arn, Principal="*")).encode()) == 400


def test_deny_of_all_s3_actions_covers_snapshots(past, ids):
    assert_has_no_access(past, ids.user(EVERYTHING, allow("s3:*", Effect="Deny")))


def test_unreadable_objects_stay_unreadable(past, ids):
    tagged = {"StringEquals": {"s3:ExistingObjectTag/a": "b"}}
    deny = {"Effect": "Deny", "Action": "s3:GetObject"}
    for statements, status_elsewhere in (
        ([EVERYTHING, deny | {"Resource": f"{past.arn}/in/gone"}], 200),
        ([EVERYTHING, deny | {"NotResource": f"{past.arn}/k*"}], 200),
        ([allow("*", [past.arn, f"{past.arn}-fork", f"{past.arn}/k*"])], 200),
        ([EVERYTHING, deny | {"Resource": f"{past.arn}/*gone"}], 403),
        ([EVERYTHING, deny | {"Resource": "*", "Condition": tagged}], 403),
    ):
        user = ids.user(*statements)
        for line in NEEDS:
            if "in/" in line or "fork" in line:
                assert past.ask(line, user).status == 403, (line, statements)
        assert past.ask("GET /ALIAS/kept", user).status == 200
        assert past.ask("GET /BUCKET?sos-diff&from=s&prefix=k", user).status == status_elsewhere
    past.put(past.owner, "kept", {"x-amz-tagging": "a=b"})
    assert past.ask("GET /ALIAS/kept", user).status == 403


def test_history_is_read_with_the_permissions_of_a_snapshot(past, ids):
    assert past.ask("PUT /BUCKET?sos-history&keep-s=3600").status == 204
    past.put(past.owner, "late", {"x-amz-tagging": "a=b"})
    past.ask("DELETE /BUCKET/late")
    gone, late = past.json("GET /BUCKET?sos-past")["objects"]
    assert (gone["alias"], gone["expires_ms"], late["snapshot"]) == (past.alias, None, None)
    lines = (f"GET /{late['alias']}/late", f"PUT /BUCKET/copy {late['alias']}/late")
    tagged = {"StringEquals": {"s3:ExistingObjectTag/a": "b"}}
    for client, status in (
        (past.guest, 403),
        (ids.user(allow("s3:*")), 403),
        (ids.user(EVERYTHING, allow("s3:GetObject", Effect="Deny", Condition=tagged)), 403),
        (ids.user(allow(["s3:*", READ])), 200),
    ):
        assert [past.ask(line, client).status for line in lines] == [status, status]
    assert past.ask(f"DELETE /{late['alias']}/late").status == 403
    past.ask("PUT /BUCKET?sos-history&keep-s=0")
    assert [past.ask(line).code for line in lines] == ["NoSuchBucket"] * 2
    assert past.json("GET /BUCKET?sos-past")["objects"] == [gone]


def test_delete_for_deleted_keys_spares_a_current_object(past):
    for text, status in (("true", 412), ("yes", 400)):
        assert past.ask("DELETE /BUCKET/kept", headers={"x-sos-if-deleted": text}).status == status
    assert past.ask("GET /BUCKET/kept").status == 200


def test_condition_on_a_copy_source_covers_aliases(past, ids):
    condition = {"StringLike": {"s3:x-amz-copy-source": f"{past.name}/in/*"}}
    user = ids.user(EVERYTHING, allow("s3:PutObject", Effect="Deny", Condition=condition))
    assert past.ask("PUT /BUCKET/k ALIAS/in/gone", user).status == 403
    assert past.ask("PUT /BUCKET/k ALIAS/kept", user).status == 200


def test_rollback_and_fork_need_the_permissions_of_their_writes(past, ids):
    rollback, fork = "POST /BUCKET?sos-rollback&snapshot=s", "POST /BUCKET?sos-fork&target=BUCKET-f"
    assert past.set("ownershipControls", OWNED_BY_WRITERS) == 200
    for line, action in (
        (rollback, "s3:putobject"),
        (rollback, "s3:deleteobject"),
        (f"{rollback}&keep-encryption=true", "s3:putencryptionconfiguration"),
        (fork, "s3:createbucket"),
        (fork, "s3:putbucketownershipcontrols"),
    ):
        user = ids.user(EVERYTHING, allow(action, Effect="Deny"))
        assert f"needs {action}" in element(past.ask(line, user), "Message")


def differences(task):
    assert task["state"] == "done"
    return {(one["aspect"], one["consequence"]) for one in task["protection_differences"]}


@pytest.mark.parametrize("may_pause", [True, False])
def test_rollback_pauses_lifecycle_only_for_a_caller_who_may_change_it(
    past, ids, endpoint, may_pause
):
    rules = (
        b"<LifecycleConfiguration><Rule><Status>Enabled</Status><Filter/><Expiration>"
        b"<Date>2001-01-01T00:00:00Z</Date></Expiration></Rule></LifecycleConfiguration>"
    )
    assert past.set("lifecycle", rules) == 200
    denied = "s3:PutBucketCors" if may_pause else "s3:PutLifecycleConfiguration"
    user = ids.user(EVERYTHING, allow(denied, Effect="Deny"))

    task = past.json("POST /BUCKET?sos-rollback&snapshot=s", client=user)

    expected = ("lifecycle_pause", "stricter") if may_pause else ("lifecycle", "more_deletable")
    assert differences(task) == {expected}
    with endpoint.store.view() as view:
        assert is_paused(view, past.name) == may_pause


def test_fork_names_a_lost_deny_and_shows_its_holder_only_to_an_administrator(past, ids):
    deny = allow("s3:GetObject", f"{past.arn}/in/*", Effect="Deny")
    holder = ids.identity(IdentityKind.USER, EVERYTHING, deny)
    past.allow("s3:*", READ)
    limited = ids.client(ids.key(buckets=(past.name, f"{past.name}-0")))
    for number, client in enumerate((limited, ids.user(EVERYTHING), past.owner, past.guest)):
        fork = f"POST /BUCKET?sos-fork&target=BUCKET-{number}"
        if client is not past.guest:  # The holder cannot read a fork of another account.
            refusal = past.ask(fork, client)
            assert refusal.code == "DeniedReaders"
            assert (f"user {holder.name}".encode() in refusal.body) == (client is past.owner)
        task = past.json(f"{fork}&allow-denied-readers=true", client=client)
        assert differences(task) >= {("identities", "more_open"), ("policy", "stricter")}
        assert (f"user {holder.name}" in json.dumps(task)) == (client is past.owner)
    assert differences(past.json(f"GET /BUCKET?sos-task&id={task['id']}")) == set()


def test_cancelling_needs_the_right_to_start_the_task(past, ids, monkeypatch):
    def cancellation(query, client=None):
        task = past.json(f"POST /BUCKET?{query}", client=client)
        return f"POST /BUCKET?sos-cancel&id={task['id']}"

    past.allow("s3:*", READ)
    assert past.ask(cancellation("sos-fork&target=BUCKET-done")).code == "TaskNotCancellable"
    monkeypatch.setattr(bucket_snapshots, "_FIRST_STEPS", 0)  # This endpoint has no leader.
    fork = cancellation("sos-fork&target=BUCKET-f")
    guests = [cancellation(f"sos-fork&target=BUCKET-{n}", past.guest) for n in range(2)]
    rollback = cancellation("sos-rollback&snapshot=s")
    for line, client in (
        (fork, past.guest),
        (fork, ids.client(ids.key(buckets=(past.name,)))),
        (fork, ids.user(EVERYTHING, allow("s3:CreateBucket", Effect="Deny"))),
        (rollback, past.guest),
        (rollback, ids.user(EVERYTHING, allow("s3:DeleteObject", Effect="Deny"))),
    ):
        assert past.ask(line, client).code == "AccessDenied"
    user = ids.user(EVERYTHING)
    for line, client in (
        (fork, user),
        (rollback, user),
        (guests[0], past.guest),
        (guests[1], None),
    ):
        assert past.json(line, client=client)["state"] == "cancelling"


def test_explain_knows_the_actions(past, ids, endpoint):
    user = ids.identity(IdentityKind.USER, allow(["s3:*", READ], past.arn))
    with endpoint.store.view() as view:
        assert explain(view, user, READ, past.name, {}, now_ms=1).is_allowed
        assert not explain(view, user, DELETE, past.name, {}, now_ms=1).is_allowed


def test_old_acl_grants_nothing(past):
    assert past.set("ownershipControls", OWNED_BY_WRITERS) == 200
    past.put(past.owner, "open", {"x-amz-acl": "public-read"})
    past.allow(READ)
    assert past.ask("GET /BUCKET/open", past.guest).status == 200
    past.json("PUT /BUCKET?sos-snapshots&name=t")
    past.ask("DELETE /BUCKET/open")
    assert past.ask("GET /BUCKET--t-s3alias/open", past.guest).status == 403


def test_signed_request_cannot_be_directed_at_a_snapshot(past):
    client, path = past.owner, f"/{past.name}/in/gone"
    route = Route(method="GET", path=path, status=0, headers=(("x-tigris-snapshot-version", "s"),))
    assert FORMS["presigned"](client, route, client.credentials).status == 200
    assert plain(client, route, client.signer.presign("GET", client.authority, path)).status == 403
    assert FORMS["SigV2 in the query"](client, route, client.credentials).status == 403


def test_public_bucket_acl_does_not_grant_the_past(past):
    assert past.set("ownershipControls", OWNED_BY_WRITERS) == 200
    assert past.ask("PUT /BUCKET?acl", headers={"x-amz-acl": "public-read-write"}).status == 200
    assert_has_no_access(past, past.guest)


def test_concurrent_reads_of_a_bucket_and_its_alias_stay_apart(past, ids, endpoint, monkeypatch):
    """Concurrent reads share a view. The owner's check authorizes an object without reading it."""
    owner = {"x-amz-expected-bucket-owner": element(past.ask("GET /BUCKET?acl"), "ID")}
    reads = []
    for _ in range(3):
        reads.append(("GET /BUCKET/in/gone", ids.client(ids.key()), None))
        reads.append(("GET /ALIAS/in/gone", ids.user(EVERYTHING), owner))
    barrier, rounds = endpoint.link.barrier, []

    async def shared_barrier(key=None):
        if not rounds or rounds[-1].done():
            rounds.append(asyncio.create_task(asyncio.sleep(0.02, await barrier())))
        return await rounds[-1]

    monkeypatch.setattr(endpoint.link, "barrier", shared_barrier)
    with ThreadPoolExecutor(len(reads)) as pool:
        statuses = list(pool.map(lambda read: {past.ask(*read).status for _ in range(10)}, reads))
    assert statuses == [{404}, {200}] * 3
