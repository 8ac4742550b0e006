"""The sign-on guide's commands, with real Keycloak and with stand-ins for other providers."""

import json
import re
from functools import partial
from pathlib import Path
from string import Template
from urllib.parse import parse_qsl, urlsplit

import pytest
from botocore.exceptions import ClientError

from tests.support.cluster.identity import allow, create_role, policy, trust
from tests.support.cluster.nodes import free_ports
from tests.support.oidc.console_sign_in import rights_of, sign_in_by_visit
from tests.support.oidc.issuer import DISCOVERY_PATH, KEYS_PATH, LoopbackIssuer
from tests.support.oidc.keycloak import CLIENT, run_keycloak

GUIDE = (Path(__file__).parents[3] / "docs/guides/single-sign-on.md").read_text()
BUCKET = "providers"
GUID = "0760b6cf-170e-4a14-91b3-4b78e0739963"
SHAPES = {  # the path of the issuer, a group, and the claims of a member
    "Google": ("", "example.com", {"azp": "sos", "hd": "example.com", "email_verified": True}),
    "Entra": (f"/{GUID}/v2.0", GUID, {"tid": GUID, "ver": "2.0", "groups": [GUID]}),
    "Authentik": ("/application/o/sos/", "Data Analysts", {"groups": ["Data Analysts", "a b"]}),
}


@pytest.fixture(scope="module", autouse=True)
def _bucket(s3):
    s3.create_bucket(Bucket=BUCKET)
    s3.put_object(Bucket=BUCKET, Key="a", Body=b"a")


@pytest.fixture(autouse=True)
def _delete_issuers(iam):
    yield
    for each in iam.list_open_id_connect_providers()["OpenIDConnectProviderList"]:
        iam.delete_open_id_connect_provider(OpenIDConnectProviderArn=each["Arn"])


@pytest.fixture
def issuer():
    with LoopbackIssuer() as started:
        for name in ("authorization", "token"):
            started.discovery[f"{name}_endpoint"] = f"{started.url}/{name}"
        started.discovery["scopes_supported"] = ["openid", "profile", "email"]
        yield started


@pytest.fixture(scope="module")
def keycloak(tmp_path_factory):
    with run_keycloak(tmp_path_factory.mktemp("keycloak"), *free_ports(1)) as running:
        yield running


def guide_commands(marker, **variables):
    [block] = [each for each in re.findall(r"```sh\n(.*?)```", GUIDE, re.DOTALL) if marker in each]
    return re.findall(r"(?m)^sos (.*)", Template(block.replace("\\\n", "")).substitute(variables))


def follow_guide(sos, provider, url, group, options=""):
    claim = re.search(rf"\| {provider} \| \S+ \| `(\w+)`", GUIDE)[1]
    Path("secret.txt").write_text(CLIENT["client_secret"])
    create, *rest = guide_commands("$CLAIM", ISSUER=url, CLIENT_ID="sos", CLAIM=claim, GROUP=group)
    *_, checked = [sos(line) for line in (f"{create} {options}", *rest)]
    assert {line.split()[0] for line in checked.splitlines()} == {"ok"}


def access(node, visit):
    """Sign in, with ``visit`` at the issuer's page. Return what the person can do, or the error."""
    client, reply = sign_in_by_visit(node, visit)
    return rights_of(client, BUCKET) if reply.status == 200 else reply.json["error"]


def person(issuer, **claims):
    def visit(url):
        query = dict(parse_qsl(urlsplit(url).query))
        tokens = {"id_token": issuer.token(nonce=query["nonce"], **claims)}
        issuer.responses["/token"] = (200, {}, json.dumps(tokens).encode())
        return {"state": query["state"], "code": "code"}

    return visit


def reading_role(iam, name, url, subject):
    host = url.partition("//")[2]
    listed = iam.list_open_id_connect_providers()["OpenIDConnectProviderList"]
    [arn] = [each["Arn"] for each in listed if each["Arn"].endswith(host)]
    condition = {"StringEquals": {f"{host}:aud": "sos", f"{host}:sub": subject}}
    trusted = trust({"Federated": arn}, "sts:AssumeRoleWithWebIdentity", Condition=condition)
    return create_role(iam, name, trusted, allow("s3:GetObject"))


def read_with(connect, role, token):
    session = connect("sts").assume_role_with_web_identity(
        RoleArn=role, RoleSessionName="job", WebIdentityToken=token
    )
    return connect("s3", session["Credentials"]).get_object(Bucket=BUCKET, Key="a")["Body"].read()


def check(sos, token, code=0):
    steps = sos("issuer check --token-file - --json", stdin=token, code=code)["steps"]
    return {each["step"]: f"{each['result']}: {each['detail']}" for each in steps}


@pytest.mark.long
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("is_internal", [False, True])
def test_real_keycloak(keycloak, sos, node, iam, connect, name, is_internal):
    keycloak.create_realm(name, f"http://127.0.0.1:{node.admin_port}/console/")
    url, options = f"{keycloak.url}/realms/{name}", ""
    if is_internal:
        url = f"http://localhost:{free_ports(1)[0]}/realms/{name}"  # Nothing listens there.
        options = f"--internal-url {keycloak.url}"
    follow_guide(sos, "Keycloak", url, "/Data Analysts", options)
    ada, bob = (partial(keycloak.sign_in, user=user) for user in ("ada", "bob"))
    assert access(node, ada) == "read"
    assert "names no policy" in access(node, bob)
    sos(f"issuer map {url} --everyone --policy read-write")
    assert access(node, bob) == "read write"

    token = keycloak.access_token(url, grant_type="client_credentials", **CLIENT)
    subject = re.search(r"subject (\S+),", check(sos, token, code=1)["token"])[1]
    role = reading_role(iam, name, url, subject)
    with pytest.raises(ClientError, match=r"'account' is not registered.*--accept-azp"):
        read_with(connect, role, token)
    sos(f"issuer set {url} --accept-azp")
    assert read_with(connect, role, token) == b"a"
    assert check(sos, token)[f"role {name}"].startswith("granted")

    sos(f"issuer enable-sign-in {url} --client-id sos --scope groups")
    assert "Invalid scopes" in access(node, ada)
    assert "does not list the scope 'groups'" in sos(f"issuer check {url}")


@pytest.mark.parametrize("provider", SHAPES)
def test_guide_works_with_the_documented_tokens(sos, node, issuer, provider):
    path, group, claims = SHAPES[provider]
    url = issuer.discovery["issuer"] = issuer.url + path
    issuer.responses[path.rstrip("/") + DISCOVERY_PATH] = issuer.respond(DISCOVERY_PATH)
    follow_guide(sos, provider, url, group)
    assert access(node, person(issuer, iss=url, **claims)) == "read"
    assert "names no policy" in access(node, person(issuer, iss=url))
    found = check(sos, issuer.token(iss=url, **claims))
    assert found["console"] == f"granted: read-only (for {group})"


def test_node_uses_the_internal_url_and_the_browser_the_public_one(sos, node, issuer):
    host = f"localhost:{free_ports(1)[0]}"  # Nothing listens there.
    url = f"https://{host}"
    issuer.discovery = json.loads(json.dumps(issuer.discovery).replace(issuer.url, url))
    follow_guide(sos, "Authentik", url, "staff", f"--internal-url {issuer.url}")
    assert access(node, person(issuer, iss=url, groups=["staff"])) == "read"
    assert issuer.last_post[0]["Host"] == host
    assert f"{url}/authorization" in sos(f"issuer check {url}")
    assert "token's issuer" in access(node, person(issuer, groups=["staff"]))


def test_mappings_match_exactly_and_add_up(sos, node, issuer):
    url, group = issuer.url, "cn=Büro,dc=example"
    follow_guide(sos, "Entra", url + DISCOVERY_PATH, "staff")
    sos(f"issuer map {url} --group {group} --policy read-write")
    sos(f"issuer map {url} --everyone --policy read-only")
    assert re.search(f"group {group} +read-write", sos(f"issuer show {url}"))
    assert access(node, person(issuer, groups=group)) == "read write"
    assert access(node, person(issuer, groups=[group.lower()])) == "read"
    assert "left the claim" in access(node, person(issuer, _claim_names={"groups": "src1"}))
    sos(f"issuer unmap {url} --everyone")
    assert "names no policy" in access(node, person(issuer, groups=[""]))


def test_only_a_mapping_makes_an_administrator(sos, node, issuer):
    follow_guide(sos, "Keycloak", issuer.url, "/staff")
    sos(f"issuer map {issuer.url} --group /admins --policy SOSAdministrator")
    assert access(node, person(issuer, groups=["/staff", "SOSAdministrator"])) == "read"
    assert access(node, person(issuer, groups=["/admins"])) == "read write administer"


def test_mapping_does_not_pass_to_a_new_policy_of_the_same_name(sos, node, issuer, name):
    follow_guide(sos, "Keycloak", issuer.url, "/staff")
    sos(f"policy create {name} -", stdin=policy(allow("s3:*")))
    sos(f"issuer map {issuer.url} --everyone --policy {name}")
    assert access(node, person(issuer)) == "read write"
    assert "is mapped" in sos(f"policy delete {name} --yes", code=1)
    sos(f"policy delete {name} --force --yes")
    sos(f"policy create {name} -", stdin=policy(allow("s3:*")))
    assert "names no policy" in access(node, person(issuer))


def test_kubernetes_without_anonymous_requests(sos, iam, connect, issuer, name):
    issuer.responses[DISCOVERY_PATH] = (401, {}, b'{"kind": "Status"}')
    Path("keys.json").write_bytes(issuer.respond(KEYS_PATH)[2])
    Path("token").write_text(token := issuer.kubernetes_token())
    create, checking = guide_commands("kubectl", ISSUER=issuer.url)
    sos(create)
    role = reading_role(iam, name, issuer.url, "system:serviceaccount:data:loader")
    assert re.search(f"granted +role {name}", sos(checking))
    assert read_with(connect, role, token) == b"a"
    assert check(sos, issuer.kubernetes_token("other"), 1)[f"role {name}"].startswith("denied")

    issuer.rotate()
    sos(f"issuer set {issuer.url} --keys-file -", stdin=issuer.respond(KEYS_PATH)[2])
    assert read_with(connect, role, issuer.kubernetes_token()) == b"a"
    with pytest.raises(ClientError, match="InvalidIdentityToken"):
        read_with(connect, role, token)
    assert DISCOVERY_PATH not in issuer.requests
    sos(f"issuer set {issuer.url} --published-keys")
    assert re.search("failed +discovery.*401.*--keys-file", sos(checking, code=1))


def test_azp_counts_only_when_allowed_and_never_for_the_console(sos, node, issuer):
    follow_guide(sos, "Keycloak", issuer.url, "/staff")
    claims = {"aud": "account", "azp": "sos", "groups": ["/staff"]}
    assert "--accept-azp" in check(sos, issuer.token(**claims), 1)["audience"]
    sos(f"issuer set {issuer.url} --accept-azp")
    assert check(sos, issuer.token(**claims), 1)["audience"] == "ok: sos"
    assert "denied" in check(sos, issuer.token(aud="account", azp="other"), 1)["audience"]
    assert "no ID token" in access(node, person(issuer, **claims))


def test_check_ends_at_the_step_that_fails(sos, issuer):
    sos(f"issuer create {issuer.url} --audience sos")
    for step, token in {
        "token": "opaque",
        "issuer": issuer.token(iss=issuer.url + "/other"),
        "signature": issuer.token(header={"kid": "other"}),
        "lifetime": issuer.token(exp=1),
        "rights": issuer.token(),
    }.items():
        assert list(check(sos, token, 1))[-1] == step
    issuer.responses[KEYS_PATH] = (200, {}, b"{}")  # Authentik without a signing key
    assert "choose an RSA or EC signing key" in check(sos, issuer.token(), 1)["keys"]


def test_bad_options_change_nothing(sos):
    url = "http://keycloak.invalid:8080/realms/a"  # Registering an issuer does not contact it.
    assert "--allow-http" in sos(f"issuer create {url} --audience sos", code=1)
    sos(f"issuer create {url} --audience sos --allow-http")
    before = sos(f"issuer show {url} --json")
    for line, stdin, code, message in (
        ("set --no-allow-http", None, 1, "must start with https"),
        ("set --internal-url http://[", None, 1, "must start with https"),
        ("set --internal-url http://id.invalid/other", None, 1, "path"),
        ("set --keys-file -", "", 2, "JWK set"),
        ("set --keys-file -", '{"keys": [{"kty": "EC", "d": "x"}]}', 2, "secret key"),
        ("map --group '' --policy read-only", None, 2, "--group is empty"),
        ("map --policy read-only", None, 2, "either"),
        ("map --everyone --policy missing", None, 1, "does not exist"),
        ("unmap --group misspelt", None, 1, "No policy is mapped"),
    ):
        assert message in sos(f"issuer {line} {url}", stdin=stdin, code=code)
    assert sos(f"issuer show {url} --json") == before
