"""Keys and trust policies that 0.6.0 stored gain no right through the upgrade."""

from functools import partial
from types import SimpleNamespace

import pytest

from tests.support.cluster.identity import allow, aws_client, create_role, create_user, trust
from tests.support.cluster.operator import error_code, run, run_json
from tests.support.cluster.releases import RELEASE_0_6_0, checkout
from tests.support.console_client import ConsoleClient
from tests.support.oidc.issuer import AUDIENCE, LoopbackIssuer
from tests.support.release.upgrades import running_cluster, start_upgraded, stop


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    old = checkout(RELEASE_0_6_0, tmp_path_factory.mktemp("old"))
    with (
        running_cluster(tmp_path_factory.mktemp("node"), old) as cluster,
        LoopbackIssuer(algorithm="ES256") as issuer,
    ):
        (node,) = cluster.nodes
        iam, sts = aws_client(node, "iam"), aws_client(node, "sts")
        created = iam.create_open_id_connect_provider(Url=issuer.url, ClientIDList=[AUDIENCE])

        def trusting(**claims):
            like = {f"{issuer.host}:{name}": text for name, text in claims.items()}
            principal = {"Federated": created["OpenIDConnectProviderArn"]}
            return trust(principal, "sts:AssumeRoleWithWebIdentity", Condition={"StringLike": like})

        create_role(iam, "wide", trusting(aud=AUDIENCE, sub="organization:*"), allow("s3:*"))
        with_oaud = trusting(aud=AUDIENCE, oaud=AUDIENCE, sub="job")
        role = create_role(iam, "closed", with_oaud, allow("s3:*"))
        exchange = partial(
            sts.assume_role_with_web_identity, RoleArn=role, WebIdentityToken=issuer.token()
        )
        assert error_code(exchange) == "AccessDenied"
        _, key = create_user(iam, "app", allow("s3:*"))
        assert error_code(aws_client(node, "iam", key).create_access_key) == "AccessDenied"
        stop(cluster, node)
        start_upgraded(cluster, node)
        yield SimpleNamespace(node=node, iam=iam, key=key, exchange=exchange, with_oaud=with_oaud)


def test_oaud_holds_only_once_the_policy_is_stored_again(store):
    assert error_code(store.exchange) == "AccessDenied"
    store.iam.update_assume_role_policy(RoleName="closed", PolicyDocument=store.with_oaud)
    store.exchange()


def test_doctor_reports_a_role_that_other_customers_can_assume(store):
    assert "also matches other customers" in run(store.node, "doctor", "--json").stdout


def test_a_key_creates_keys_only_once_a_policy_allows_it(store):
    console = ConsoleClient(store.node).sign_in(
        access_key=store.key["AccessKeyId"], secret_key=store.key["SecretAccessKey"]
    )
    create = partial(console.admin, "POST", "/iam/own", {"actions": [{"action": "IssueAccessKey"}]})
    assert create().status == 403
    assert b"sos user attach app SOSOwnKeysAccess" in create().body
    run_json(store.node, "user", "attach", "app", "SOSOwnKeysAccess")
    assert create().status == 200
    store.iam.create_user(UserName="other", Path="/app/")
    own = aws_client(store.node, "iam", store.key)
    assert error_code(own.create_access_key, UserName="other") == "AccessDenied"
