"""The console's API for users' keys, and for people who sign in through an issuer."""

import json
import time
from contextlib import closing
from datetime import datetime
from http.client import HTTPConnection
from urllib.parse import parse_qsl, urlsplit

import pytest

from sos.admin.routes import ROUTES
from tests.support.cluster.nodes import MASTER_KEY, Cluster
from tests.support.console_client import ConsoleClient
from tests.support.oidc.console_sign_in import SOURCES, refusal, register, sign_in, start
from tests.support.oidc.issuer import LoopbackIssuer


@pytest.fixture(scope="module")
def clock_file(tmp_path_factory):
    path = tmp_path_factory.mktemp("clock") / "offset"
    path.write_text("0")
    return path


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, clock_file):
    environment = {"SOS_MASTER_KEY": MASTER_KEY, "SOS_TEST_CLOCK_FILE": str(clock_file)}
    with Cluster(tmp_path_factory.mktemp("logins"), count=1, environment=environment) as started:
        started.start()
        yield started


@pytest.fixture(scope="module")
def root(cluster):
    client = ConsoleClient(cluster.nodes[0]).sign_in()
    for bucket in ("team", "other"):
        assert client.s3("PUT", bucket).status == 200
        assert client.s3("PUT", bucket, "file", body=b"text").status == 200
    return client


@pytest.fixture
def issuer(root):
    with LoopbackIssuer(algorithm="ES256") as started:
        for name in ("authorization", "token", "userinfo"):
            started.discovery[f"{name}_endpoint"] = f"{started.url}/{name}"
        started.discovery["token_endpoint_auth_methods_supported"] = ["client_secret_post"]
        register(root, started)
        yield started
        root.iam("DeleteOpenIDConnectProvider", OpenIDConnectProviderArn=started.url)


def allow(action, resource="*", **more):
    return {"Effect": "Allow", "Action": action, "Resource": f"arn:aws:s3:::{resource}", **more}


def share(client):
    return client.api("POST", "presign", {"bucket": "team", "key": "file", "expires_s": 604_800})


def status_of(url):
    parts = urlsplit(url)
    with closing(HTTPConnection(parts.netloc, timeout=60)) as connection:
        connection.request("GET", f"{parts.path}?{parts.query}")
        return connection.getresponse().status


def test_user_without_a_policy_signs_in_and_learns_nothing(root):
    user = ConsoleClient(root.node).sign_in(**root.new_user("nobody"))
    for route in ("buckets", "buckets?name=team", "buckets?name=missing"):
        assert user.api("GET", route).json == {"buckets": [], "may_list": False}
    replies = [
        *(
            user.api("GET", route)
            for route in ("cluster", "doctor", "preview?bucket=team&key=file")
        ),
        user.api("POST", "public", {"bucket": "team", "is_public": True}),
        user.admin("GET", "/status"),
        user.s3("GET", "team", "file"),
        user.s3("PUT", "new"),
        share(user),
    ]
    assert [reply.status for reply in replies] == [403] * len(replies)
    assert user.api("GET", "session").json["name"] == "nobody"
    root.iam("SetUserStatus", UserName="nobody", Enabled=False)
    assert user.api("GET", "session").status == 401


def test_each_fact_about_a_bucket_needs_its_permission(root):
    statements = [allow("s3:ListAllMyBuckets"), allow("s3:ListBucket", "team")]
    key = root.new_user("lister", *statements, allow("s3:GetBucketVersioning", "other"))
    user = ConsoleClient(root.node).sign_in(**key)
    other, team = user.api("GET", "buckets").json["buckets"]
    assert set(other) == {"name", "created", "versioning"}
    assert "objects" in team
    [team] = user.api("GET", "buckets?name=team").json["buckets"]
    assert not {"versioning", "is_public", "public_grants", "changes"} & set(team)

    owner = ConsoleClient(root.node).sign_in(**root.new_user("owner", allow("s3:*", "team")))
    [team] = owner.api("GET", "buckets?name=team").json["buckets"]
    assert (team["is_public"], team["public_grants"]) == (False, [])


def test_cluster_state_follows_the_policy_and_its_conditions(root):
    condition = {"IpAddress": {"aws:SourceIp": "127.0.0.1/32"}}
    statement = {"Effect": "Allow", "Action": "admin:ServerInfo", "Condition": condition}
    key = root.new_user("watcher", statement)
    user = ConsoleClient(root.node).sign_in(**key)
    assert user.api("GET", "cluster").status == 200
    elsewhere = ConsoleClient(root.node, source=next(SOURCES)).sign_in(**key)
    assert elsewhere.api("GET", "cluster").status == 403
    root.iam("DeleteUserPolicy", UserName="watcher", PolicyName="own")
    assert user.api("GET", "cluster").status == 403


def tenant_user(root):
    user = {"UserName": "tenant"}
    policy = {"Version": "2012-10-17", "Statement": [allow("s3:*"), allow("admin:ServerInfo")]}
    policy["Statement"][1].pop("Resource", None)
    inline = {"PolicyName": "own", "PolicyDocument": json.dumps(policy)}
    steps = {"CreateUser": user, "PutUserPolicy": user | inline, "CreateAccessKey": user}
    actions = [{"action": name, "arguments": arguments} for name, arguments in steps.items()]
    reply = root.admin("POST", "/iam", {"account": "tenant", "actions": actions})
    key = reply.json["results"][-1]["AccessKey"]
    return {"access_key": key["AccessKeyId"], "secret_key": key["SecretAccessKey"]}


def everything_shown(login):
    """Return the answers of every route that reads without being given a name."""
    routes = ["session", "sso", "cluster", "doctor", "usage", "buckets", "buckets/ranking", "s3"]
    replies = [login.api("GET", route) for route in routes]
    replies += [
        login.admin("GET", path) for method, path, _ in ROUTES.declared() if method == "GET"
    ]
    replies.append(login.admin("POST", "/iam/own", {"actions": [{"action": "ListAccessKeys"}]}))
    return b"".join(reply.body for reply in replies)


def test_limited_keys_and_other_accounts_see_no_foreign_names(root):
    for account in ("tenant", "foreign-account"):
        assert root.admin("POST", "/accounts", {"name": account}).status == 200
    bucket = {"name": "foreign-bucket", "account": "foreign-account"}
    assert root.admin("POST", "/buckets", bucket).status == 200
    assert root.admin("POST", "/lifecycle/pause", {"bucket": "foreign-bucket"}).status == 200
    webhook = {"name": "foreign-hook", "url": "http://127.0.0.1:9/"}
    assert root.admin("POST", "/webhooks", webhook).status == 200
    assert b"foreign-" in root.api("GET", "cluster").body

    limits = [{"account": "tenant"}, {"access": "read"}, {"buckets": ["team"]}, {"prefixes": ["a"]}]
    for key in [*(root.new_key(**limit) for limit in limits), tenant_user(root)]:
        login = ConsoleClient(root.node).sign_in(**key)
        assert b"foreign-" not in everything_shown(login)
        assert not login.api("GET", "session").json["may_see_cluster"]
        assert login.api("GET", "buckets?name=foreign-bucket").json["buckets"] == []
        assert login.api("GET", "buckets/usage?name=foreign-bucket").status != 200

    key = root.new_key()
    login = ConsoleClient(root.node).sign_in(**key)
    assert login.api("GET", "cluster").status == 200
    root.admin("POST", "/keys/limit", {"access_key": key["access_key"], "buckets": ["team"]})
    assert login.api("GET", "cluster").status == 403


def test_claim_selects_no_policy_under_a_path(root, issuer):
    document = json.dumps({"Version": "2012-10-17", "Statement": [allow("s3:*")]})
    root.iam("CreatePolicy", PolicyName="interns", Path="/sandbox/", PolicyDocument=document)
    assert "names no policy" in refusal(*start(root, issuer, policy=["interns"]))


def test_claim_selects_policies_that_can_use_the_persons_name(root, issuer):
    statement = allow("s3:PutObject", "team/${jwt:preferred_username}/*")
    document = json.dumps({"Version": "2012-10-17", "Statement": [statement]})
    root.iam("PutPolicy", PolicyName="home", PolicyDocument=document)
    person = sign_in(root, issuer, policy=["home"], preferred_username="ada")
    assert dict(parse_qsl(issuer.last_post[1]))["client_secret"] == "client secret"
    assert person.s3("PUT", "team", "ada/a").status == 200
    assert person.s3("PUT", "team", "bob/a").status == 403
    assert person.admin("GET", "/keys").status == 403
    root.iam("PurgePolicy", PolicyArn="home")
    root.iam("PutPolicy", PolicyName="home", PolicyDocument=document)
    assert person.s3("PUT", "team", "ada/a").status == 403


def test_login_with_its_links_and_uploads_ends_with_the_issuer(cluster, root, issuer):
    person = sign_in(root, issuer, name="Zoë <b>\n")
    link = share(person).json
    assert link["is_shortened"]
    assert 11 < (datetime.fromisoformat(link["expires_at"]).timestamp() - time.time()) / 3600 <= 12
    assert status_of(link["url"]) == 200
    assert person.s3("POST", "team", "large", "uploads").status == 200

    root.iam("DeleteOpenIDConnectProvider", OpenIDConnectProviderArn=issuer.url)
    register(root, issuer)
    assert status_of(link["url"]) in (400, 403)
    assert person.s3("GET", "team", "file").status == 401
    cluster.wait(lambda: not root.s3("GET", "team", query="uploads").texts("UploadId"), "the abort")


def test_each_refusal_of_a_token_names_its_check(root, issuer):
    issuer.responses["/userinfo"] = (200, {}, b'{"sub": "another", "policy": "read-write"}')
    for claims, reason in [
        ({"nonce": "other"}, "nonce"),
        ({"nonce": None}, "nonce"),
        ({"aud": "sos"}, "audience"),
        ({"azp": "other"}, "azp"),
        ({"exp": 1}, "expired"),
        ({"policy": ["x,read-write", "Read-Write", "", "x" * 600]}, "names no policy"),
        ({"policy": None}, "another subject"),
    ]:
        assert reason in refusal(*start(root, issuer, **claims))


def test_answer_must_belong_to_the_browser_and_its_issuer(root, issuer):
    """P41: the code is not even redeemed."""
    other, _ = start(root, issuer)
    client, answer = start(root, issuer)
    for browser in (other, ConsoleClient(root.node, source=next(SOURCES))):
        assert "not started in this browser" in refusal(browser, answer)
    assert "not from the issuer" in refusal(client, answer | {"iss": issuer.url + "/other"})
    assert "/token" not in issuer.requests
    issuer.is_down = True
    assert "HTTP 503" in refusal(client, answer)
    root.iam("DisableSignIn", OpenIDConnectProviderArn=issuer.url)
    assert "not enabled" in refusal(client, answer)
    assert client.api("GET", "sso").json == {"providers": []}
    for headers in ({"Via": "proxy"}, {"Sec-Fetch-Site": "cross-site"}):
        assert client.api("POST", "sso/finish", answer, headers).status == 403


def test_attempt_expires(root, issuer, clock_file):
    client, answer = start(root, issuer)
    clock_file.write_text("601")
    assert "over 10 minutes" in refusal(client, answer)
    clock_file.write_text("0")


def test_tags_of_a_sign_in_can_only_deny(root, issuer):
    tagged = {"Condition": {"StringEquals": {"aws:PrincipalTag/kind": "guest"}}}
    statements = [
        allow("s3:GetObject", "team/*"),
        allow("s3:GetObject", "team/*", Effect="Deny", **tagged),
        allow("s3:GetObject", "other/*", **tagged),
    ]
    document = json.dumps({"Version": "2012-10-17", "Statement": statements})
    root.iam("CreatePolicy", PolicyName="by-tag", PolicyDocument=document)
    tags = {"https://aws.amazon.com/tags": {"principal_tags": {"kind": ["guest"]}}}
    guest = sign_in(root, issuer, policy="by-tag", **tags)
    assert [guest.s3("GET", bucket, "file").status for bucket in ("team", "other")] == [403, 403]
    assert sign_in(root, issuer, policy="by-tag").s3("GET", "team", "file").status == 200


def test_ending_a_persons_sessions_signs_out_only_that_person(root, issuer):
    claims = {"sub": "1", "email": "Ann@example.com"}
    ann, ben = sign_in(root, issuer, **claims), sign_in(root, issuer, sub="2")
    root.iam("EndSubjectSessions", OpenIDConnectProviderArn=issuer.url, Subject="ann@example.com")
    assert ann.s3("GET", "team", "file").status == 401
    assert ben.s3("GET", "team", "file").status == 200
    assert sign_in(root, issuer, **claims).s3("GET", "team", "file").status == 200


def test_only_a_mapped_group_makes_a_person_an_administrator(root, issuer):
    statement = {"Effect": "Allow", "Action": "sos:AdminIdentities", "Resource": "*"}
    document = json.dumps({"Version": "2012-10-17", "Statement": [statement]})
    root.iam("CreatePolicy", PolicyName="keepers", PolicyDocument=document)
    mapping = {"Group": "ops", "PolicyNames": ["keepers"]}
    root.iam("SetSignInPolicies", OpenIDConnectProviderArn=issuer.url, **mapping)
    claimant = sign_in(root, issuer, policy=["keepers", "SOSAdministrator"])
    assert claimant.admin("GET", "/keys").status == 403
    assert claimant.s3("GET", "team", "file").status == 403
    member = sign_in(root, issuer, policy=["ops"], sub="carol-id")
    member.iam("CreateUser", UserName="made-by-carol")
    lines = root.node.log_path.read_text().splitlines()
    assert any("made-by-carol" in line and "carol-id" in line for line in lines)
