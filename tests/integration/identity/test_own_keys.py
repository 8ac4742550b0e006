"""A user's key creates further keys only with a policy that allows it."""

from functools import partial

from tests.support.cluster.identity import allow, aws_client, create_user
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.operator import error_code, run_json
from tests.support.console_client import ConsoleClient


def test_a_key_creates_keys_only_once_a_policy_allows_it(tmp_path):
    with Cluster(tmp_path, count=1) as cluster:
        cluster.start()
        (node,) = cluster.nodes
        iam = aws_client(node, "iam")
        _, key = create_user(iam, "app", allow("s3:*"))
        console = ConsoleClient(node).sign_in(
            access_key=key["AccessKeyId"], secret_key=key["SecretAccessKey"]
        )
        body = {"actions": [{"action": "IssueAccessKey"}]}
        create = partial(console.admin, "POST", "/iam/own", body)
        assert create().status == 403
        assert b"sos user attach app SOSOwnKeysAccess" in create().body
        run_json(node, "user", "attach", "app", "SOSOwnKeysAccess")
        assert create().status == 200
        iam.create_user(UserName="other", Path="/app/")
        own = aws_client(node, "iam", key)
        assert error_code(own.create_access_key, UserName="other") == "AccessDenied"
