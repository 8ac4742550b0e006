"""AssumeRoleWithWebIdentity, and the credential providers of boto3 and minio-py."""

import os
import subprocess
from functools import partial
from pathlib import Path

import boto3
import pytest
from botocore.exceptions import ClientError

from tests.support.cluster.identity import allow, create_role, create_user, policy, trust
from tests.support.cluster.operator import error_code
from tests.support.oidc.issuer import AUDIENCE, LoopbackIssuer
from tests.support.s3.minio import outcome

SUBJECT = "system:serviceaccount:data:loader"
BUCKET = "web-identity"
MINIO_PYTHON = Path(__file__).parents[3] / ".clients/small/bin/python"
MINIO_PROGRAM = """
import sys
from minio import Minio
from minio.credentials import AssumeRoleProvider, WebIdentityProvider
url, bucket, access_key, secret_key, role, token, policy = sys.argv[1:]
shared = {"sts_endpoint": url, "policy": policy}
for provider in (
    AssumeRoleProvider(access_key=access_key, secret_key=secret_key, **shared),
    WebIdentityProvider(jwt_provider_func=lambda: {"id_token": token}, role_arn=role, **shared),
):
    client = Minio(endpoint=url.removeprefix("http://"), credentials=provider, secure=False)
    print(client.get_object(bucket_name=bucket, object_name="a").read().decode())
"""


@pytest.fixture(scope="module", autouse=True)
def _bucket(s3):
    s3.create_bucket(Bucket=BUCKET)
    s3.put_object(Bucket=BUCKET, Key="a", Body=b"a")


@pytest.fixture
def issuer():
    with LoopbackIssuer(algorithm="ES256") as running:
        yield running


@pytest.fixture
def provider(iam, issuer):
    created = iam.create_open_id_connect_provider(Url=issuer.url, ClientIDList=[AUDIENCE, "other"])
    arn = created["OpenIDConnectProviderArn"]
    yield arn
    if {"Arn": arn} in iam.list_open_id_connect_providers()["OpenIDConnectProviderList"]:
        iam.delete_open_id_connect_provider(OpenIDConnectProviderArn=arn)


@pytest.fixture
def role(iam, issuer, provider, name):
    condition = {"StringEquals": {f"{issuer.host}:aud": AUDIENCE, f"{issuer.host}:sub": SUBJECT}}
    trusted = trust({"Federated": provider}, "sts:AssumeRoleWithWebIdentity", Condition=condition)
    return create_role(iam, name, trusted, allow("s3:*"))


@pytest.fixture
def exchange(sts, role):
    return partial(sts.assume_role_with_web_identity, RoleArn=role, RoleSessionName="job")


def test_session_and_its_narrowing_end_with_the_issuer(iam, connect, issuer, provider, exchange):
    token, reading = issuer.kubernetes_token(aud=["other", AUDIENCE]), policy(allow("s3:Get*"))
    session = exchange(WebIdentityToken=token)
    assert (session["SubjectFromWebIdentityToken"], session["Audience"]) == (SUBJECT, AUDIENCE)
    narrowed = [
        exchange(WebIdentityToken=token, Policy=reading),
        connect("sts", session["Credentials"]).assume_role(Policy=reading),
    ]
    clients = [connect("s3", each["Credentials"]) for each in narrowed]
    for client in clients:
        client.head_object(Bucket=BUCKET, Key="a")
        assert error_code(client.put_object, Bucket=BUCKET, Key="b") == "AccessDenied"

    iam.delete_open_id_connect_provider(OpenIDConnectProviderArn=provider)

    for client in clients:
        assert error_code(client.get_object, Bucket=BUCKET, Key="a") == "InvalidToken"
    iam.create_open_id_connect_provider(Url=issuer.url, ClientIDList=[AUDIENCE])
    assert error_code(exchange, WebIdentityToken=token) == "AccessDenied"


def test_conditions_on_groups_fail_closed(iam, connect, issuer, exchange, name):
    def is_in(group):
        return {"ForAnyValue:StringEquals": {"jwt:groups": group}}

    document = policy(
        allow("s3:GetObject", Condition=is_in("staff")),
        allow("s3:PutObject"),
        allow("s3:PutObject", Effect="Deny", Condition=is_in("guests")),
    )
    iam.put_role_policy(RoleName=name, PolicyName="own", PolicyDocument=document)
    for groups, expected in (
        (["staff", "guests"], ["ok", "AccessDenied"]),
        ([], ["AccessDenied", "ok"]),
        (["staff", "too long" * 300], ["AccessDenied", "AccessDenied"]),
    ):
        session = exchange(WebIdentityToken=issuer.kubernetes_token(groups=groups))
        s3 = connect("s3", session["Credentials"])
        read = outcome(s3.get_object, Bucket=BUCKET, Key="a")
        assert [read, outcome(s3.put_object, Bucket=BUCKET, Key="c")] == expected


def test_policy_of_the_role_limits_the_duration(iam, issuer, exchange, name):
    is_long = {"NumericGreaterThan": {"sts:DurationSeconds": "1000"}}
    deny = {"Effect": "Deny", "Action": "sts:AssumeRoleWithWebIdentity", "Condition": is_long}
    iam.put_role_policy(RoleName=name, PolicyName="short", PolicyDocument=policy(deny))
    ask = partial(outcome, exchange, WebIdentityToken=issuer.kubernetes_token())
    assert ask(DurationSeconds=1000) == "ok"
    assert ask(DurationSeconds=1001) == ask() == "AccessDenied"


def test_refusal_names_the_check(issuer, exchange):
    token = issuer.kubernetes_token
    wrongly_signed = token().rpartition(".")[0] + "." + issuer.token().rpartition(".")[2]
    for text, message in [
        ("nonsense", "InvalidIdentityToken.*not a signed JWT"),
        ("a" * 20_001, "InvalidIdentityToken.*longer than"),
        (token(iss=f"{issuer.url}/other"), "InvalidIdentityToken.*issuer.*not registered"),
        (wrongly_signed, "InvalidIdentityToken.*signature"),
        (token(aud="unknown"), "InvalidIdentityToken.*audience"),
        (token(exp=1), "ExpiredTokenException"),
        (token(aud="other"), "AccessDenied.*:aud is not met"),
        (token(name="unlisted"), "AccessDenied.*unlisted.*:sub is not met"),
    ]:
        with pytest.raises(ClientError, match=message):
            exchange(WebIdentityToken=text)
    assert not any(path.startswith("/other") for path in issuer.requests)


def test_outage_of_the_issuer_can_be_retried(issuer, exchange):
    token, issuer.is_down = issuer.kubernetes_token(), True
    assert error_code(exchange, WebIdentityToken=token) == "IDPCommunicationError"
    issuer.is_down = False
    assert exchange(WebIdentityToken=token)["Provider"] == issuer.url


def test_boto3_profiles(node, iam, issuer, role, name, tmp_path, monkeypatch):
    user, key = create_user(iam, name)
    by_key = create_role(iam, f"{name}-key", trust({"AWS": user}), allow("s3:GetObject"))
    (tmp_path / "token").write_text(issuer.kubernetes_token() + "\n")
    (tmp_path / "config").write_text(
        f"[profile user]\naws_access_key_id = {key['AccessKeyId']}\n"
        f"aws_secret_access_key = {key['SecretAccessKey']}\n"
        f"[profile by-key]\nrole_arn = {by_key}\nsource_profile = user\n"
        f"[profile by-token]\nrole_arn = {role}\nweb_identity_token_file = {tmp_path}/token\n"
    )
    for variable in [each for each in os.environ if each.startswith("AWS_")]:
        monkeypatch.delenv(variable)
    monkeypatch.setenv("AWS_CONFIG_FILE", str(tmp_path / "config"))
    monkeypatch.setenv("AWS_SHARED_CREDENTIALS_FILE", os.devnull)
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    monkeypatch.setenv("AWS_ENDPOINT_URL", node.endpoint)
    for profile in ("by-key", "by-token"):
        s3 = boto3.Session(profile_name=profile, region_name="us-east-1").client("s3")
        assert s3.get_object(Bucket=BUCKET, Key="a")["Body"].read() == b"a"


@pytest.mark.skipif(not MINIO_PYTHON.exists(), reason="run python3 scripts/clients.py --install")
def test_minio_py_providers(node, iam, issuer, role, name):
    _, key = create_user(iam, name, allow("s3:*"))
    token = issuer.kubernetes_token()
    arguments = [node.endpoint, BUCKET, key["AccessKeyId"], key["SecretAccessKey"], role, token]
    command = [MINIO_PYTHON, "-c", MINIO_PROGRAM, *arguments, policy(allow("s3:Get*"))]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert done.stdout == "a\na\n", done.stderr
    assert token not in node.log_path.read_text()  # minio-py sends it in the query.
