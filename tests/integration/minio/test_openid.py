"""MinIO's OpenID variables in `sos minio server`, with a mock issuer."""

from types import SimpleNamespace

import pytest

from tests.support.cluster.identity import allow, policy
from tests.support.cluster.objects import until
from tests.support.console_client import ConsoleClient
from tests.support.oidc.console_sign_in import scopes_of, sign_in
from tests.support.oidc.issuer import LoopbackIssuer
from tests.support.s3.minio_container import Container

ROOT = ("minio", "minio-secret")


@pytest.fixture
def issuer():
    with LoopbackIssuer(algorithm="ES256") as started:
        for name in ("authorization", "token"):
            started.discovery[f"{name}_endpoint"] = f"{started.url}/{name}"
        started.discovery["scopes_supported"] = ["openid", "email", "groups"]
        yield started


def variables(url, suffix="", **more):
    usual = {
        "CONFIG_URL": f"{url}/.well-known/openid-configuration",
        "CLIENT_ID": "console",
        "CLIENT_SECRET": "hidden-secret",
    }
    return {f"IDENTITY_OPENID_{name}{suffix}": text for name, text in (usual | more).items()}


def console(node):
    return ConsoleClient(SimpleNamespace(host="127.0.0.1", admin_port=node.console_port))


def buttons(node):
    return [each["name"] for each in console(node).api("GET", "sso").json["providers"]]


def test_new_store_follows_the_variables_although_the_issuer_starts_later(tmp_path, issuer):
    node, internal = Container(tmp_path), issuer.url.replace("127.0.0.1", "localhost")
    issuer.is_down = True
    with node.running(*ROOT, **variables(internal, CLAIM_NAME="groups")):
        until(lambda: "of the client console" in node.log.read_text(), "the warning", 60)
        issuer.is_down = False
        until(lambda: buttons(node) == [issuer.host], "the issuer's own name", 60)
        assert scopes_of(console(node)) == "openid email groups"
        assert sign_in(console(node), issuer, groups=["readwrite"]).s3("PUT", "team").status == 200
    assert "hidden-secret" not in node.log.read_text()

    with node.running(*ROOT, **variables(issuer.url, "_ID", ROLE_POLICY="readonly,later")):
        document = policy(allow("s3:ListBucket"))
        node.client(*ROOT, "iam").create_policy(PolicyName="later", PolicyDocument=document)
        until(lambda: "later" in node.exec("issuer", "show", issuer.url), "the role policy", 60)
        person = sign_in(console(node), issuer, policy="readwrite")
        assert [person.s3(method, "team").status for method in ("GET", "DELETE")] == [200, 403]

    with node.running(*ROOT):
        assert buttons(node) == []


def test_existing_store_must_opt_in_and_keeps_its_own_issuers(tmp_path, issuer):
    node, own = Container(tmp_path), f"{issuer.url}/own"
    given = variables(issuer.url, DISPLAY_NAME="Acme") | variables(own, "_2") | variables("?", "_3")
    with node.running(*ROOT):
        node.exec("issuer", "create", own, "--audience", "sos")
    with node.running(*ROOT, **given):
        assert buttons(node) == []
        assert "MINIO_APPLY_OPENID=on" in node.log.read_text()
    with node.running(*ROOT, **given, APPLY_OPENID="on"):
        assert buttons(node) == ["Acme"]
        assert "keeps the settings" in node.log.read_text()
        assert "must start with https://" in node.log.read_text()
