"""What a person who signs on gets: temporary keys, the rights of a group, scopes and names."""

import json
import re
import time
from datetime import UTC, datetime, timedelta

import pytest

from tests.support.cluster.identity import allow, policy
from tests.support.cluster.operator import error_code
from tests.support.console_client import ConsoleClient
from tests.support.oidc.console_sign_in import refusal, scopes_of, sign_in, start
from tests.support.oidc.issuer import LoopbackIssuer

BUCKET = "sign-on"
OBJECT = {"Bucket": BUCKET, "Key": "a"}


@pytest.fixture(scope="module")
def root(node, s3):
    s3.create_bucket(Bucket=BUCKET)
    s3.put_object(**OBJECT)
    return ConsoleClient(node).sign_in()


@pytest.fixture
def issuer(sos):
    with LoopbackIssuer(algorithm="ES256") as started:
        for name in ("authorization", "token", "userinfo"):
            started.discovery[f"{name}_endpoint"] = f"{started.url}/{name}"
        started.discovery["scopes_supported"] = ["openid", "email", "groups", "offline_access"]
        url = started.url
        sos(f"issuer create {url} --audience sos")
        sos(f"issuer enable-sign-in {url} --client-id console --policy-claim groups")
        sos(f"issuer map {url} --group staff --policy read-write --policy SOSOwnKeysAccess")
        yield started
        sos(f"issuer delete {url} --yes")


def ask_for_key(person, **arguments):
    step = {"action": "IssueAccessKey", "arguments": arguments}
    return person.admin("POST", "/iam/own", {"actions": [step]})


def key_of(person, **arguments):
    reply = ask_for_key(person, **arguments)
    assert reply.status == 200, reply.body
    return reply.json["results"][0]["AccessKey"]


def test_key_has_at_most_the_rights_and_lifetime_of_its_sign_in(root, issuer, sos, connect):
    person = sign_in(root, issuer, groups=["staff"], sub="ann")
    key = key_of(person, PolicyDocument=policy(allow("s3:*")), Expiration="2099-01-01T00:00:00Z")
    assert key["Expiration"] == key_of(person)["Expiration"]
    assert datetime.fromisoformat(key["Expiration"]).timestamp() <= time.time() + 12 * 3600
    writer = connect("s3", key)
    writer.put_object(**OBJECT)
    assert error_code(writer.delete_bucket_policy, Bucket=BUCKET) == "AccessDenied"
    assert error_code(connect("iam", key_of(person)).create_access_key) == "AccessDenied"
    log = root.node.log_path.read_text()
    assert key["AccessKeyId"] in log
    assert key["SecretAccessKey"] not in log

    soon = datetime.now(UTC).replace(microsecond=0) + timedelta(hours=1)
    narrow = key_of(person, Access="read", Buckets=[BUCKET], Expiration=soon.isoformat())
    assert datetime.fromisoformat(narrow["Expiration"]) == soon
    reader = connect("s3", narrow)
    reader.get_object(**OBJECT)
    assert error_code(reader.put_object, **OBJECT) == "AccessDenied"

    sos(f"session delete ann --issuer {issuer.url} --yes")
    assert error_code(writer.get_object, **OBJECT) == "InvalidToken"
    assert ask_for_key(person).status == 401
    again = sign_in(root, issuer, groups=["staff"], sub="ann")
    connect("s3", key_of(again)).get_object(**OBJECT)


def test_command_prints_the_token_of_a_temporary_key(root, issuer, sos, connect, monkeypatch):
    key = key_of(sign_in(root, issuer, groups=["staff"]))
    with monkeypatch.context() as patch:
        patch.delenv("SOS_ROOT_SECRET_KEY")
        patch.setenv("AWS_ACCESS_KEY_ID", key["AccessKeyId"])
        patch.setenv("AWS_SECRET_ACCESS_KEY", key["SecretAccessKey"])
        patch.setenv("AWS_SESSION_TOKEN", key["SessionToken"])
        printed = sos(f"user key create --access read --bucket {BUCKET}")
        document = sos("user key create --expires 30d --json")
    values = re.findall(r"^(?:access key|secret key|session token) (\S+)$", printed, re.MULTILINE)
    fields = ("AccessKeyId", "SecretAccessKey", "SessionToken")
    connect("s3", dict(zip(fields, values, strict=True))).get_object(**OBJECT)
    assert "\nexpires " in printed
    assert document["session_token"]
    assert document["expires"] == key["Expiration"]


def test_new_issuer_gives_a_group_only_its_mapped_policies(root, issuer):
    assert "Only mapped groups" in refusal(*start(root, issuer, groups=["read-write"]))


def test_key_needs_a_mapped_permission_and_valid_arguments(root, issuer, sos, name):
    sos(f"issuer set {issuer.url} --match-policy-names")
    claimant = sign_in(root, issuer, groups=["read-write", "SOSOwnKeysAccess"])
    assert "add SOSOwnKeysAccess" in ask_for_key(claimant).json["error"]
    sos(f"policy create {name} -", stdin=policy(allow("iam:CreateAccessKey") | {"Effect": "Deny"}))
    assert ask_for_key(sign_in(root, issuer, groups=["staff", name])).status == 403
    person = sign_in(root, issuer, groups=["staff"])
    assert ask_for_key(person, UserName="other").status == 403
    for bad in (
        {"AccessKeyId": "chosen"},
        {"PolicyDocument": "{"},
        {"Buckets": [BUCKET]},
        {"Expiration": "2001-01-01T00:00:00Z"},
    ):
        assert ask_for_key(person, **bad).status == 400


def test_messages_name_the_policy_of_a_groups_name_until_that_is_off(root, issuer, sos, name):
    url = issuer.url
    sos(f"issuer set {url} --match-policy-names")
    sos(f"policy create {name} -", stdin=policy(allow("s3:*")))
    mapping = f"issuer map {url} --group {name} --policy read-only"
    unmapping = f"issuer unmap {url} --group {name}"
    lines = (mapping, f"issuer show {url}", f"policy show {name}", unmapping)
    for output in (*map(sos, lines), sos(unmapping, code=1)):
        assert re.search(rf"{name} .*\(named by the claim\)", output)
    assert sign_in(root, issuer, groups=[name]).s3("PUT", BUCKET, "b").status == 200

    assert "only mappings give rights" in sos(f"issuer set {url} --no-match-policy-names")
    for output in map(sos, lines):
        assert "named by the claim" not in output
    assert "Only mapped groups" in refusal(*start(root, issuer, groups=[name, "read-write"]))
    assert f"gets read-only (for {name})," in sos(mapping)
    assert f"group {name} of {url}" in sos("policy show read-only")
    assert sign_in(root, issuer, groups=[name]).s3("PUT", BUCKET, "b").status == 403


def test_bucket_lists_the_groups_that_have_access_by_name(root, issuer, sos, name):
    def groups():
        rows = sos(f"bucket show {BUCKET} --json")["access"]
        return {row["name"]: row["may"] for row in rows if row["kind"] == "sign-on group"}

    sos(f"issuer set {issuer.url} --match-policy-names")
    sos(f"policy create {name} -", stdin=policy(allow("s3:PutObject")))
    assert groups().keys() >= {name, "read-write", "staff"}
    sos(f"issuer map {issuer.url} --group {name} --policy read-only")
    assert groups()[name] == "list, read, write"
    sos(f"issuer set {issuer.url} --no-match-policy-names")
    assert groups().keys() == {name, "staff"}
    assert groups()[name] == "list, read"


def test_roles_can_be_the_keys_of_an_object(root, issuer, sos):
    sos(f"issuer set {issuer.url} --match-policy-names")
    person = sign_in(root, issuer, groups={"read-only": {"1": "acme.test"}, "staff": False})
    assert [person.s3(method, BUCKET, "a").status for method in ("GET", "PUT")] == [200, 403]


def test_scopes_follow_the_claim_and_a_new_secret_keeps_the_settings(root, issuer, sos):
    enable = f"issuer enable-sign-in {issuer.url}"
    sos(f"{enable} --client-secret-file -", stdin="a new secret")
    assert scopes_of(root) == "openid email groups"
    sos(f"{enable} --scope email")
    assert scopes_of(root) == "openid email"
    assert "--scope groups" in sos(f"issuer check {issuer.url}")
    sign_in(root, issuer, groups=["staff"])
    assert issuer.last_post[0]["Authorization"].startswith("Basic ")
    sos(f"{enable} --client-id console")
    assert re.search("policy claim +policy", sos(f"issuer show {issuer.url}"))


def test_user_info_adds_names_for_ending_a_session_but_no_rights(root, issuer, sos, name, connect):
    sos(f"issuer set {issuer.url} --match-policy-names")
    home = allow("s3:PutObject", f"arn:aws:s3:::{BUCKET}/${{jwt:preferred_username}}")
    sos(f"policy create {name} -", stdin=policy(home))
    sos(f"issuer map {issuer.url} --everyone --policy SOSOwnKeysAccess")
    info = {"sub": "7", "email": "Eve@a.test", "preferred_username": "eve", "groups": ["staff"]}
    issuer.responses["/userinfo"] = (200, {}, json.dumps(info).encode())
    eve, other = (sign_in(root, issuer, groups=[name, "read-only"], sub=sub) for sub in "78")
    assert eve.api("GET", "session").json["name"] == "eve"
    assert eve.s3("PUT", BUCKET, "eve").status == 403
    program = connect("s3", key_of(eve))
    sos(f"session delete eve@a.test --issuer {issuer.url} --yes")
    assert [person.s3("GET", BUCKET, "a").status for person in (eve, other)] == [401, 200]
    assert error_code(program.get_object, **OBJECT) == "InvalidToken"

    for status, body in ((500, b""), (200, b"not json"), (200, b'{"sub": "7", "email": 1}')):
        issuer.responses["/userinfo"] = (status, {}, body)
        assert sign_in(root, issuer, groups=["staff"], sub="7").s3("GET", BUCKET).status == 200


def test_bucket_lists_people_who_are_still_signed_in_after_an_unmapping(root, issuer, sos):
    def earlier():
        rows = sos(f"bucket show {BUCKET} --json")["access"]
        return {row["name"]: row["may"] for row in rows if row["kind"] == "earlier sign-in"}

    sos(f"issuer set {issuer.url} --match-policy-names")
    person = sign_in(root, issuer, groups=["staff"])
    sos(f"issuer map {issuer.url} --group guests --policy read-only")
    assert earlier() == {}

    sos(f"issuer unmap {issuer.url} --group staff")
    sos("session rotate-seal")

    assert person.s3("PUT", BUCKET, "b").status == 200
    assert earlier().keys() == {"staff"}
    assert "write" in earlier()["staff"]
    assert re.search(r"earlier sign-in staff \(.*, until ", sos(f"bucket show {BUCKET}"))
    sos(f"issuer set {issuer.url} --no-match-policy-names")
    assert "whatever the policies" in earlier()[""]

    sos("session rotate-seal --end-sessions --yes")

    assert person.s3("PUT", BUCKET, "b").status != 200
    assert earlier() == {}
