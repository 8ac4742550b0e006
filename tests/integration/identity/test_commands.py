"""`sos user`, `sos group`, `sos role`, `sos policy`, `sos issuer` and `sos session`."""

import json
import re
from pathlib import Path

import pytest
from botocore.exceptions import ClientError

from sos.admin.client import send_request
from sos.net.address import Address
from tests.support.cluster.identity import allow, credentials, policy
from tests.support.cluster.nodes import ROOT_SECRET_KEY

GUIDES = Path(__file__).parents[3] / "docs/guides"
READ = policy(allow("s3:GetObject"))


@pytest.fixture
def post(node):
    address = Address(host="127.0.0.1", port=node.admin_port)
    return lambda *actions, secret=ROOT_SECRET_KEY: send_request(
        address, "POST", "/iam", body={"actions": actions}, root_secret_key=secret
    )


def can_list(client):
    try:
        client.list_buckets()
    except ClientError:
        return False
    return True


def test_commands_of_the_guide_work_in_their_order(sos, name):
    number = sos(f"account create {name} --json")["number"]
    users = (GUIDES / "users.md").read_text().partition("## Key limits")[0]
    roles = (GUIDES / "single-sign-on.md").read_text().partition("### Assume a role")[2]
    text = (users + roles.partition("\n#")[0]).replace("123456789012", number)
    etl, trust = re.findall(r"```json\n(.*?)```", text, re.DOTALL)
    Path("etl.json").write_text(etl)
    Path("trust.json").write_text(trust)
    lines = re.findall(r"^sos ([^#\n]*)", text, re.MULTILINE)
    printed = "".join(
        sos(line if "SOSAdministrator" in line else f"{line} --account {name}") for line in lines
    )
    # The guide uses the root account, which a list does not name.
    printed = printed.replace(f"all buckets of account {name}", "all buckets")
    _random_key, *outputs = re.findall(r"```text\n(.*?)```", text, re.DOTALL)
    assert outputs
    assert [output for output in outputs if output not in printed] == [], printed
    remaining = sos(f"user list --account {name} --json")
    assert [user["UserName"] for user in remaining] == ["alice", "bob"]
    role = sos(f"role show reader --account {name}")
    assert re.search(r"max session +4h", role)
    assert f"{number}:user/bob" in role
    assert "NoSuchEntity" in sos("role show reader", code=1)


def test_each_change_takes_effect_for_the_key_of_a_user(sos, connect, name):
    sos(f"group create {name} --policy read-only")
    pair = sos(f"user create {name} --group {name} --json")
    client, key = connect("s3", credentials(pair)), pair["access_key"]
    assert key in sos(f"user show {name}")
    assert pair["secret_key"] not in sos(f"user show {name}")
    for template, take, give in [
        (f"user {{}} {name}", "disable", "enable"),
        (f"user key {{}} {name} {key}", "disable", "enable"),
        (f"group {{}} {name}", "disable", "enable"),
        (f"group {{}} {name} {name}", "remove-user", "add-user"),
        (f"group {{}} {name} read-only", "detach", "attach"),
    ]:
        sos(template.format(take))
        assert not can_list(client), template
        sos(template.format(give))
        assert can_list(client), template
    assert "--force" in sos(f"user delete {name}", code=1)
    assert can_list(client)
    sos(f"user delete {name} --force")
    assert not can_list(client)


@pytest.mark.parametrize("mistake", ["--policy absent", "--group absent", "--policy-file -"])
def test_refused_part_of_a_creation_leaves_no_user(sos, name, mistake):
    sos(f"user create {name} --policy read-only {mistake}", code=1, stdin='{"Statement": 1}')
    assert sos(f"user list --prefix {name} --json") == []


def test_imported_key_works_until_it_is_deleted(sos, connect, name):
    sos(f"user create {name} --policy read-only --no-key")
    flags = f"--access-key {name} --secret-key-file - --expires 1d"
    assert sos(f"user key create {name} {flags}", stdin="old secret\r\n") == f"access key {name}\n"
    client = connect("s3", {"AccessKeyId": name, "SecretAccessKey": "old secret"})
    assert can_list(client)
    [_, row] = sos(f"user key list {name}").splitlines()
    assert "enabled" in row
    assert "never" not in row
    sos(f"user key delete {name} {name}")
    assert not can_list(client)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_policy_file_may_come_from_any_editor(sos, name, encoding):
    document = json.loads(policy(allow("s3:GetObject", "arn:aws:s3:::bucket/é/*")))
    text = json.dumps(document, indent=4, ensure_ascii=False)
    Path("p.json").write_text(text, encoding=encoding, newline="\r\n")
    sos(f"policy create {name} p.json")
    assert json.loads(sos(f"policy show {name} --document")) == document
    sos(f"policy set {name} -", stdin=READ.encode(encoding))
    assert json.loads(sos(f"policy show {name} --document")) == json.loads(READ)
    sos(f"policy delete {name}")
    assert name not in sos("policy list")


@pytest.mark.parametrize(
    ("line", "stdin", "code", "message"),
    [
        ("policy create p absent.json", None, 2, "No such file"),
        ("policy create p -", '{\n"Version",}', 2, "line 2"),
        ("policy create p -", b'{"\xe9": 1}', 2, "save the file as UTF-8"),
        ("policy create p -", "[" * 100_000, 2, "not valid JSON"),
        ("policy create p -", json.dumps("a" * 100_000), 2, "too large"),
        ("policy create p -", policy(allow("s3:GetObject", Colour="red")), 1, "Colour"),
        ("policy set absent -", READ, 1, "absent"),
        ("policy set read-only -", READ, 1, "built"),
        ("policy delete read-only --force", None, 1, "built"),
        ("policy explain absent s3:GetObject bucket/key", None, 1, "no user absent"),
        ("user create 'two words'", None, 1, "UserName: Expected letters, digits and"),
        ("user key create ''", None, 2, "is empty"),
        ("user list --account absent", None, 1, "no account absent"),
        ("user list --account ''", None, 2, "--account is empty"),
        ("role set r", None, 2, "nothing to change"),
        ("role set r --max-session 15m", None, 2, "from 1h to 12h"),
        ("issuer create https://127.0.0.1 --audience a --ca-file -", "", 2, "expected PEM"),
        ("issuer create http://login.invalid --audience a", None, 1, "HTTPS"),
    ],
    ids=lambda value: str(value)[:30],
)
def test_mistake_gets_one_clear_line(sos, line, stdin, code, message):
    [printed] = sos(line, code=code, stdin=stdin).splitlines()
    assert message.lower() in printed.lower()


def test_explain_names_the_denying_statement_and_uses_the_context(sos, s3, name):
    s3.create_bucket(Bucket=name)
    outside = {"NotIpAddress": {"aws:SourceIp": "10.0.0.0/8"}}
    deny = policy(allow("s3:*", Effect="Deny", Sid="OfficeOnly", Condition=outside))
    sos(f"user create {name} --policy read-only --policy-file -", stdin=deny)
    question = f"policy explain {name} s3:GetObject {name}/a --context aws:SourceIp"
    assert sos(f"{question}=10.1.2.3").startswith("allowed")
    assert "OfficeOnly" in sos(f"{question}=192.0.2.1 --json", code=1)["reason"]
    assert "KEY=VALUE" in sos(question, code=1)


def test_listings_follow_every_page(sos, post, name):
    users = [f"{name}-{number:03}" for number in range(120)]
    sos(f"group create {name}")
    for half in (users[:60], users[60:]):
        post(*({"action": "CreateUser", "arguments": {"UserName": user}} for user in half))
        sos(f"group add-user {name} {' '.join(half)}")
    assert [row["UserName"] for row in sos(f"user list --prefix {name} --json")] == users
    assert sorted(row["UserName"] for row in sos(f"group show {name} --json")["Users"]) == users
    listing = {"action": "ListUsers", "arguments": {"MaxItems": 1000}}
    assert len(post(listing).body["results"][0]["Users"]) == 100
    assert post(listing, listing).status == 400
    for half in (users[:60], users[60:]):
        post(*({"action": "PurgeUser", "arguments": {"UserName": user}} for user in half))
    sos(f"group delete {name}")


def test_route_needs_the_root_secret_and_takes_secrets_only_sealed(sos, post, name):
    pair = sos(f"user create {name} --policy-file - --json", stdin=policy(allow("*")))
    assert post({"action": "ListUsers"}, secret=pair["secret_key"]).status == 403
    assert post({"action": "Absent"}).status == 400
    arguments = {"UserName": name, "AccessKeyId": name, "SecretAccessKey": "in the clear"}
    assert "sealed" in post({"action": "IssueAccessKey", "arguments": arguments}).message
    line = f"user key create {name} --access-key {name} --secret-key-file -"
    assert "root secret" in sos(line, stdin=ROOT_SECRET_KEY, code=1)


def test_issuer_keeps_its_settings_and_never_shows_the_client_secret(sos, node, name, monkeypatch):
    url = f"http://127.0.0.1:{node.s3_port}/{name}"
    assert "oidc-provider/" in sos(f"issuer create {url} --audience a --audience b")
    sos(f"issuer set {url} --audience b --audience c --system-ca")
    monkeypatch.setenv("SOS_OIDC_CLIENT_SECRET", "the-client-secret")
    enabled = sos(f"issuer enable-sign-in {url} --client-id console --policy-claim groups")
    assert "with a client secret" in enabled
    shown = sos(f"issuer show {url}")
    assert "b, c" in shown
    assert re.search("policy claim +groups", shown)
    assert "the-client-secret" not in json.dumps(sos("issuer list --json"))
    sos(f"issuer disable-sign-in {url}")
    assert re.search(f"{name} +off", sos("issuer list"))
    sos(f"issuer delete {url}")
    assert name not in sos("issuer list")


def test_rotating_the_seal_ends_sessions_only_on_request(sos, sts, connect):
    client = connect("s3", sts.get_session_token()["Credentials"])
    sos("session rotate-seal")
    assert can_list(client)
    sos("session rotate-seal --end-sessions")
    assert not can_list(client)
