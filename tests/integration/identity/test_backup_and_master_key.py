"""Identities under a master key, in a backup, and after a restore."""

import pytest

from sos.catalog.rules.security.identity_reader import IdentityReader
from sos.config.master_key import MasterKeys
from tests.support.cluster import backups
from tests.support.cluster.identity import allow, aws_client, policy
from tests.support.cluster.master_keys import NEW_KEY, files_with, give_keys
from tests.support.cluster.nodes import MASTER_KEY, Cluster
from tests.support.cluster.objects import catalog_view
from tests.support.cluster.operator import error_code, run, run_json
from tests.support.oidc.issuer import LoopbackIssuer

CLIENT_SECRET = "the-client-secret"


def reader_of_bucket(node, name):
    """Create a bucket whose policy names a new user, and return that user's key."""
    iam, s3 = aws_client(node, "iam"), aws_client(node, "s3")
    arn = iam.create_user(UserName=name)["User"]["Arn"]
    s3.create_bucket(Bucket=name)
    s3.put_object(Bucket=name, Key="key", Body=b"body")
    statement = allow("s3:GetObject", f"arn:aws:s3:::{name}/*", Principal={"AWS": arn})
    s3.put_bucket_policy(Bucket=name, Policy=policy(statement))
    return iam.create_access_key(UserName=name)["AccessKey"]


def read(node, credentials, bucket="ann"):
    return aws_client(node, "s3", credentials).get_object(Bucket=bucket, Key="key")["Body"].read()


def session_of(node, key):
    return aws_client(node, "sts", key).get_session_token()["Credentials"]


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("source"), count=1) as cluster:
        give_keys(cluster.nodes[0], MASTER_KEY)
        cluster.start()
        yield cluster.nodes[0]


@pytest.mark.timeout(240)
def test_secrets_stay_wrapped_and_only_sessions_end_with_a_restore(node, tmp_path):
    key = reader_of_bucket(node, "ann")
    session = session_of(node, key)
    with LoopbackIssuer() as issuer:
        run_json(node, "issuer", "create", issuer.url, "--audience", "sos")
        sign_in = ("enable-sign-in", issuer.url, "--client-id", "sos", "--client-secret-file", "-")
        run_json(node, "issuer", *sign_in, stdin=CLIENT_SECRET)
        run_json(node, "issuer", "set", issuer.url, "--accept-azp", "--internal-url", issuer.url)
        run_json(node, "issuer", "map", issuer.url, "--group", "/a b", "--policy", "read-only")

    give_keys(node, MASTER_KEY, NEW_KEY)
    assert "can be removed" in run(node, "master-key", "rotate").stdout
    assert read(node, session) == b"body"
    backup = tmp_path / "backup"
    backups.succeed("backup", "create", backup, *backups.admin(node))

    with catalog_view(node) as view:
        reader, unwrap = IdentityReader(view), MasterKeys(NEW_KEY).unwrap
        seal = unwrap(reader.seals()[-1].secret)
        assert unwrap(reader.providers()[0].sign_in.client_secret) == CLIENT_SECRET.encode()

    with backups.unstarted_node(tmp_path / "restored") as cluster:
        (copy,) = cluster.nodes
        give_keys(copy, NEW_KEY)
        backups.succeed("restore", backup, "--data", copy.data, "--name", copy.name)
        cluster.start()
        new_session = session_of(copy, key)
        assert read(copy, key) == read(copy, new_session) == b"body"
        assert error_code(read, node=copy, credentials=session) == "InvalidToken"
        assert error_code(read, node=node, credentials=new_session) == "InvalidToken"
        assert run_json(copy, "issuer", "list") == run_json(node, "issuer", "list")

        # The restore had no master key, so the copy's rows are those of the backup.
        for secret in (key["SecretAccessKey"], CLIENT_SECRET, seal):
            assert files_with(node, secret) == files_with(copy, secret) == []


def test_restored_bucket_policy_names_the_same_user_and_not_a_namesake(node, tmp_path):
    key = reader_of_bucket(node, "bob")
    backups.succeed("backup", "create", tmp_path, *backups.admin(node))
    restore = ("restore", tmp_path, *backups.admin(node), "--bucket", "bob", "--into")

    backups.succeed(*restore, "first")
    assert read(node, key, "first") == b"body"

    iam = aws_client(node, "iam")
    iam.delete_access_key(UserName="bob", AccessKeyId=key["AccessKeyId"])
    iam.delete_user(UserName="bob")
    iam.create_user(UserName="bob")
    namesake = iam.create_access_key(UserName="bob")["AccessKey"]
    assert "allow-namesakes" in str(backups.succeed(*restore, "second")["protection_differences"])
    assert error_code(read, node=node, credentials=namesake, bucket="second") == "AccessDenied"
