"""`sos session delete` ends the sessions of one person, on every node."""

import time

import pytest

from tests.support.cluster.identity import allow, aws_client, create_role, create_user, trust
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.operator import error_code, run, run_json
from tests.support.console_client import ConsoleClient
from tests.support.oidc.issuer import AUDIENCE, LoopbackIssuer

BUCKET = "ending"


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("ending"), count=3) as cluster:
        cluster.start()
        aws_client(cluster.nodes[0], "s3").create_bucket(Bucket=BUCKET)
        yield cluster.nodes


@pytest.fixture(scope="module")
def node(nodes):
    return nodes[0]


def working_clients(nodes, *sessions):
    clients = [aws_client(node, "s3", session) for node in nodes for session in sessions]
    for client in clients:
        client.put_object(Bucket=BUCKET, Key="a")
        client.get_object(Bucket=BUCKET, Key="a")
    return clients


def assert_ended(clients):
    for client in clients:
        assert error_code(client.put_object, Bucket=BUCKET, Key="a") == "InvalidToken"
        assert error_code(client.get_object, Bucket=BUCKET, Key="a") == "InvalidToken"


def test_console_login_with_a_users_key_ends(nodes, node, iam, name):
    _, key = create_user(iam, name, allow("s3:*"))
    for _ in range(2):
        login = ConsoleClient(nodes[1]).sign_in(
            access_key=key["AccessKeyId"], secret_key=key["SecretAccessKey"]
        )
        assert login.s3("GET", BUCKET).status == 200
        run_json(node, "session", "delete", name)
        assert login.s3("GET", BUCKET).status == 401


def test_sessions_of_a_user_end_and_stay_ended(nodes, node, iam, connect, name):
    user, key = create_user(iam, name, allow("s3:*"))
    role = create_role(iam, name, trust({"AWS": user}), allow("s3:*"))
    own = connect("sts", key)
    other = connect("sts", create_user(iam, f"{name}-2", allow("s3:*"))[1]).get_session_token()
    of_role = own.assume_role(RoleArn=role)["Credentials"]
    run_json(node, "session", "rotate-seal")
    derived = connect("sts", of_role).assume_role()["Credentials"]
    clients = working_clients(nodes, own.get_session_token()["Credentials"], of_role, derived)

    run_json(node, "session", "delete", name)

    assert_ended(clients)
    run_json(node, "session", "rotate-seal")
    assert_ended(clients)
    working_clients(nodes, key, other["Credentials"], own.get_session_token()["Credentials"])
    assert "does not exist" in run(node, "session", "delete", "nobody").exception.args[0]


def test_sessions_and_old_tokens_of_a_subject_end(nodes, node, iam, sts, connect, name):
    with LoopbackIssuer(algorithm="ES256") as issuer:
        created = iam.create_open_id_connect_provider(Url=issuer.url, ClientIDList=[AUDIENCE])
        claims = {f"{issuer.host}:aud": AUDIENCE, f"{issuer.host}:sub": ["job", "Job"]}
        trusted = trust(
            {"Federated": created["OpenIDConnectProviderArn"]},
            "sts:AssumeRoleWithWebIdentity",
            Condition={"StringEquals": claims},
        )
        role = create_role(iam, name, trusted, allow("s3:*"))

        def exchange(token):
            answer = sts.assume_role_with_web_identity(RoleArn=role, WebIdentityToken=token)
            return answer["Credentials"]

        old_token = issuer.token(iat=int(time.time()) - 5)
        session, other = exchange(old_token), exchange(issuer.token(sub="Job"))
        derived = connect("sts", session).assume_role()["Credentials"]
        clients = working_clients(nodes, session, derived)

        run_json(node, "session", "delete", "job", "--issuer", issuer.url)

        assert_ended(clients)
        assert error_code(exchange, token=old_token) == "InvalidIdentityToken"
        working_clients(nodes, other, exchange(issuer.token()))
