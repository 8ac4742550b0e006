"""An undo or a rollback is judged by the objects that it writes."""

from collections.abc import Callable
from contextlib import closing
from typing import NamedTuple

import pytest

from sos.base.features import LEVEL_SAFE_DEFAULTS, LEVEL_TRUSTED_TIME
from sos.catalog.schema.commands import AdoptMasterKey, Idempotent, RaiseLevel
from sos.catalog.schema.security.identities import IdentityKind
from sos.catalog.schema.snapshots.bucket_tasks import StartRollback
from sos.catalog.schema.transaction import Transact
from sos.config.master_key import MasterKeys
from sos.s3.settings import S3Settings
from tests.support.cluster.encryption import SSE, key_headers
from tests.support.cluster.identity import allow
from tests.support.s3 import snapshots
from tests.support.s3.accounts import add_guest
from tests.support.s3.endpoint import Endpoint, serve
from tests.support.s3.identities import Identities, with_statements
from tests.support.s3.transactions import delete, element, transact

past = snapshots.past

KMS = {SSE: "aws:kms"}
ROLLBACK = "POST /BUCKET?sos-rollback&snapshot=t"
DEFAULT = "<ApplyServerSideEncryptionByDefault><SSEAlgorithm>AES256</SSEAlgorithm>"
DEFAULT += "</ApplyServerSideEncryptionByDefault>"
BLOCK = "<BlockedEncryptionTypes><EncryptionType>SSE-C</EncryptionType></BlockedEncryptionTypes>"
NOT_KMS = {"StringNotEquals": {f"s3:{SSE}": "aws:kms"}}
IS_KMS = {"StringEquals": {f"s3:{SSE}": "aws:kms"}}
REQUIRING_KMS = {
    "algorithm": NOT_KMS,
    "null": {"Null": {f"s3:{SSE}": "true"}},
    "key id": {"StringNotEquals": {f"s3:{SSE}-aws-kms-key-id": "sos"}},
}


class Site(NamedTuple):
    endpoint: Endpoint
    user_with: Callable  # Gives the only user these statements, and returns its client.


@pytest.fixture(scope="module", params=[LEVEL_TRUSTED_TIME, LEVEL_SAFE_DEFAULTS])
def site(tmp_path_factory, request):
    keys = MasterKeys("ab" * 32)
    data = tmp_path_factory.mktemp("node")
    with (
        serve(data, settings=S3Settings(superset=True), master_keys=keys) as endpoint,
        closing(Identities(endpoint)) as ids,
    ):
        # ``Identities`` stores secrets in clear, which a cluster with a master key refuses.
        add_guest(endpoint)
        user = ids.identity(IdentityKind.USER)
        key = ids.key(user=user.unique_id)
        adoption = AdoptMasterKey(key_id=keys.key_ids()[0], replaces="")
        for command in (adoption, RaiseLevel(level=request.param)):
            endpoint.start(endpoint.link.propose(command)).result()

        def user_with(*statements):
            ids.change(put=[with_statements(user, *statements)])
            return ids.client(key)

        yield Site(endpoint, user_with)
        with endpoint.store.view() as view:
            assert view.level() == request.param


@pytest.fixture
def endpoint(site):
    return site.endpoint


@pytest.fixture
def before_proposal(endpoint, monkeypatch):
    """Run a function once, after a command's authorization and before its proposal."""
    pending = []
    propose = endpoint.link.propose

    async def delayed(command, **more):
        write = command.write if isinstance(command, Idempotent) else command
        if pending and isinstance(write, StartRollback | Transact):
            await endpoint.loop.run_in_executor(None, pending.pop())
        return await propose(command, **more)

    monkeypatch.setattr(endpoint.link, "propose", delayed)
    yield pending.append
    assert not pending


def configure(past, rule):
    root = "ServerSideEncryptionConfiguration"
    assert past.set("encryption", f"<{root}><Rule>{rule}</Rule></{root}>".encode()) == 200


def deny(past, condition, under="", action="s3:PutObject", also=()):
    statement = {"Sid": "Rule", "Effect": "Deny", "Principal": "*", "Action": action}
    past.set_policy(statement | {"Resource": f"{past.arn}/{under}*", "Condition": condition}, *also)


def keys_of(past):
    listing = past.ask("GET /BUCKET?list-type=2").body.decode()
    return {part.partition("<")[0] for part in listing.split("<Key>")[1:]}


def remove(past, *keys):
    for key in keys:
        assert past.ask(f"DELETE /BUCKET/{key}").status == 204


def snapshot_with(past, objects):
    """Take the snapshot ``t`` with these objects, beside the unencrypted ``kept``."""
    for key, headers in objects.items():
        assert past.put(past.owner, key, headers).status == 200
    past.json("PUT /BUCKET?sos-snapshots&name=t")


def undo_of_deletion(past, key, headers=None):
    assert past.ask("PUT /BUCKET?sos-history&keep-s=3600").status == 204
    assert past.put(past.owner, key, headers).status == 200
    response = transact(past.owner, past.name, delete(key), headers={"x-sos-change": "true"})
    return {"op": "undo", "key": key, "change": dict(response.headers)["x-sos-change"]}


# --- undo -----------------------------------------------------------------------------------------
SETTINGS = {
    "default": (None, DEFAULT, "InvalidRequest", "earlier object is not encrypted"),
    "block": (key_headers(), DEFAULT + BLOCK, "AccessDenied", "earlier object uses SSE-C"),
}


@pytest.mark.parametrize("setting", SETTINGS)
def test_undo_obeys_the_encryption_settings(past, setting):
    headers, rule, code, text = SETTINGS[setting]
    refused = undo_of_deletion(past, "old", headers)
    accepted = undo_of_deletion(past, "new", KMS)
    configure(past, rule)
    response = transact(past.owner, past.name, accepted, refused)
    assert (response.code, element(response, "Operation")) == (code, "1")
    assert text in element(response, "Message")
    assert keys_of(past) == {"kept"}
    assert transact(past.owner, past.name, accepted).status == 200


@pytest.mark.parametrize("site", [LEVEL_SAFE_DEFAULTS], indirect=True)
@pytest.mark.parametrize("setting", SETTINGS)
def test_undo_obeys_a_setting_from_after_its_authorization(
    endpoint, past, before_proposal, setting
):
    headers, rule, code, text = SETTINGS[setting]
    undo = undo_of_deletion(past, "old", headers)
    before_proposal(lambda: configure(past, rule))
    with closing(endpoint.client()) as client:
        response = transact(client, past.name, undo)
    assert response.code == code
    assert text in element(response, "Message")
    assert keys_of(past) == {"kept"}


def test_undo_obeys_a_deny_of_customer_keys(past, site):
    refused = undo_of_deletion(past, "old", key_headers())
    accepted = undo_of_deletion(past, "plain")
    deny(past, {"Null": {f"s3:{SSE}-customer-algorithm": "false"}})
    for client in (past.owner, site.user_with(snapshots.EVERYTHING)):
        assert transact(client, past.name, refused).code == "AccessDenied"
    assert transact(past.owner, past.name, accepted).status == 200
    assert keys_of(past) == {"kept", "plain"}


def test_writer_who_must_use_kms_learns_why_an_undo_is_too_late(past, site):
    undo = undo_of_deletion(past, "k", KMS)
    past.put(past.owner, "k", KMS)
    user = site.user_with(allow("s3:GetObject"), allow("s3:PutObject", Condition=IS_KMS))
    assert transact(user, past.name, undo).code == "PreconditionFailed"


@pytest.mark.parametrize("action", ["kms:Decrypt", "kms:GenerateDataKey"])
def test_undo_and_rollback_obey_a_deny_on_the_kms_key(past, site, action):
    snapshot_with(past, {"hr/kms": KMS, "hr/plain": None, "open/kms": KMS})
    undo = undo_of_deletion(past, "hr/kms", KMS)
    remove(past, "hr/plain", "open/kms")
    configure(
        past, DEFAULT.replace("AES256", "aws:kms") + "<BucketKeyEnabled>true</BucketKeyEnabled>"
    )
    by_name = {"StringLike": {"kms:EncryptionContext:aws:s3:arn": f"{past.arn}/hr/*"}}
    user = site.user_with(snapshots.EVERYTHING, allow(action, Effect="Deny", Condition=by_name))
    rollback = f"{ROLLBACK}&keep-encryption=true"
    for response in (transact(user, past.name, undo), past.ask(rollback, user)):
        assert action.lower() in element(response, "Message").lower()
    for prefix in ("hr/plain", "open/"):
        assert past.json(f"{rollback}&prefix={prefix}", client=user)["restored"] == 1
    assert keys_of(past) == {"hr/plain", "kept", "open/kms"}


# --- rollback -------------------------------------------------------------------------------------
@pytest.mark.parametrize("form", REQUIRING_KMS)
def test_rollback_restores_only_objects_that_the_policy_accepts(past, site, form):
    snapshot_with(past, {"a/kms": KMS, "b/plain": None})
    deny(past, REQUIRING_KMS[form])
    for client in (past.owner, site.user_with(snapshots.EVERYTHING)):
        remove(past, "a/kms")
        assert past.json(ROLLBACK, client=client)["restored"] == 1
        assert dict(past.ask("HEAD /BUCKET/a/kms").headers)[SSE] == "aws:kms"
    remove(past, "a/kms", "b/plain")
    names = past.names()
    for line in (ROLLBACK, f"{ROLLBACK}&keep-encryption=true"):
        message = element(past.ask(line), "Message")
        assert "b/plain" in message
        assert "Rule" in message
    assert (keys_of(past), past.names()) == ({"kept"}, names)
    assert past.json(f"{ROLLBACK}&prefix=a/")["restored"] == 1


def test_rollback_obeys_a_deny_only_where_it_applies(past):
    snapshot_with(past, {"open/plain": None, "safe/kms": KMS, "safe/plain": None})
    deny(past, NOT_KMS, under="safe/")
    remove(past, "open/plain", "safe/kms")
    assert past.json(ROLLBACK)["restored"] == 2
    assert past.put(past.owner, "safe/plain", KMS).status == 200
    assert past.ask(ROLLBACK).code == "AccessDenied"
    assert dict(past.ask("HEAD /BUCKET/safe/plain").headers)[SSE] == "aws:kms"


@pytest.mark.parametrize(
    ("headers", "action", "condition"),
    [
        (key_headers(), "s3:PutObject", {"Null": {f"s3:{SSE}-customer-algorithm": "false"}}),
        (
            {"x-amz-storage-class": "REDUCED_REDUNDANCY"},
            "s3:PutObject",
            {"StringEquals": {"s3:x-amz-storage-class": "REDUCED_REDUNDANCY"}},
        ),
        *(
            (
                {"x-amz-tagging": "to=all"},
                action,
                {"StringEquals": {"s3:RequestObjectTag/to": "all"}},
            )
            for action in ("s3:PutObject", "s3:PutObjectTagging")
        ),
    ],
)
def test_rollback_is_judged_by_each_property_of_an_object(past, headers, action, condition):
    snapshot_with(past, {"accepted": {"x-amz-tagging": "to=us"}, "refused": headers})
    deny(past, condition, action=action)
    remove(past, "accepted")
    assert past.json(ROLLBACK)["restored"] == 1
    remove(past, "refused")
    assert past.ask(ROLLBACK).code == "AccessDenied"
    assert keys_of(past) == {"accepted", "kept"}


def test_rollback_accepts_an_allow_that_needs_kms(past, site):
    snapshot_with(past, {"kms": KMS})
    others = allow(["s3:Get*", "s3:List*", "s3:Delete*", "s3:PutObjectTagging", "sos:*"])
    user = site.user_with(others, allow("s3:PutObject", Condition=IS_KMS))
    remove(past, "kms")
    assert past.json(ROLLBACK, client=user)["restored"] == 1
    remove(past, "kept")
    assert past.ask(ROLLBACK, user).code == "AccessDenied"


def test_rollback_cannot_overwrite_where_a_policy_forbids_it(past):
    snapshot_with(past, {})
    past.put(past.owner, "kept", {"x-amz-meta-m": "new"})
    unconditional = {"Null": {"s3:if-none-match": "true"}}
    for condition in (
        unconditional,
        unconditional | {"Bool": {"s3:ObjectCreationOperation": True}},
    ):
        deny(past, condition)
        for headers in (None, {"if-none-match": "*"}):
            assert past.ask(ROLLBACK, headers=headers).status >= 400
    assert dict(past.ask("HEAD /BUCKET/kept").headers)["x-amz-meta-m"] == "new"


def test_refusal_names_no_statement_to_another_account(past):
    snapshot_with(past, {})
    remove(past, "kept")
    deny(past, NOT_KMS, also=[{"Effect": "Allow", "Action": ["s3:*", "sos:*"]}])
    message = element(past.ask(ROLLBACK, past.guest), "Message")
    assert "kept" in message
    assert "Rule" not in message


@pytest.mark.parametrize("is_rewritten", [False, True])
def test_rollback_is_cancelled_if_a_refused_object_is_deleted_at_its_start(
    endpoint, past, before_proposal, is_rewritten
):
    snapshot_with(past, {"kms": KMS})
    if is_rewritten:  # The same content. The log of changes then omits the deletion.
        past.put(past.owner, "kept")
    deny(past, NOT_KMS)
    remove(past, "kms")
    before_proposal(lambda: remove(past, "kept"))
    with closing(endpoint.client()) as client:
        assert "kept" in element(past.ask(ROLLBACK, client), "Message")
    assert (keys_of(past), past.names()) == (set(), ["s", "t"])
    assert past.put(past.owner, "kms", KMS).status == 200


def test_rollback_obeys_a_policy_from_after_its_authorization(endpoint, past, before_proposal):
    snapshot_with(past, {})
    remove(past, "kept")
    before_proposal(lambda: deny(past, NOT_KMS))
    with closing(endpoint.client()) as client:
        assert [past.ask(ROLLBACK, client).status for _ in range(2)] == [503, 403]
    assert keys_of(past) == set()


def test_search_continues_over_many_time_slices(past, monkeypatch):
    monkeypatch.setattr("sos.s3.http.cooperative._SLICE_S", 0)
    keys = [f"k{number}" for number in range(5)]
    snapshot_with(past, dict.fromkeys(keys, KMS))
    deny(past, NOT_KMS)
    remove(past, *keys)
    assert past.json(ROLLBACK)["restored"] == 5
    remove(past, *keys, "kept")
    assert past.ask(ROLLBACK).code == "AccessDenied"


def test_retries_continue_a_search_that_outlasts_a_request(past, monkeypatch):
    monkeypatch.setattr("sos.s3.http.cooperative._SLICE_S", 0)
    monkeypatch.setattr("sos.s3.access.history.rollbacks._REQUEST_S_MAX", 0)
    snapshot_with(past, {"a": KMS, "b": None, "c": KMS})
    deny(past, NOT_KMS, under="other/")
    remove(past, "a", "b", "c")
    assert [past.ask(ROLLBACK).status for _ in range(2)] == [503, 503]
    deny(past, NOT_KMS)  # The search had accepted "b", and must begin again.
    assert [past.ask(ROLLBACK).status for _ in range(2)] == [503, 403]
    deny(past, NOT_KMS, under="other/")
    assert [past.ask(ROLLBACK).status for _ in range(4)] == [503, 503, 503, 200]
    assert keys_of(past) == {"a", "b", "c", "kept"}
