"""The IAM API of real nodes, with boto3, the AWS CLI and OpenTofu."""

import json
import shutil
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from botocore.exceptions import ClientError

from tests.support.cluster.identity import allow, aws_client, policy
from tests.support.cluster.nodes import MASTER_KEY, Cluster
from tests.support.s3.aws_tools import aws_cli, opentofu

HERE = Path(__file__).parent


def error_of(call, **arguments):
    with pytest.raises(ClientError) as raised:
        call(**arguments)
    response = raised.value.response
    return response["ResponseMetadata"]["HTTPStatusCode"], response["Error"]["Code"]


def test_documents_and_text_come_back_unchanged(iam, name):
    document = policy(allow("s3:GetObject", "arn:aws:s3:::bucket/a+b %41 <&> \u00e4/*"))
    tags = [{"Key": "\u00e4 b", "Value": ""}]
    created = iam.create_policy(
        PolicyName=name, PolicyDocument=document, Description="<&>", Tags=tags
    )
    arn = created["Policy"]["Arn"]
    assert iam.get_policy(PolicyArn=arn)["Policy"]["Description"] == "<&>"
    assert iam.list_policy_tags(PolicyArn=arn)["Tags"] == tags
    version = iam.get_policy_version(PolicyArn=arn, VersionId="v1")["PolicyVersion"]
    assert version["Document"] == json.loads(document)


def test_errors_have_the_codes_of_aws(iam, name):
    boundary = {"UserName": name, "PermissionsBoundary": "arn:aws:iam::aws:policy/read-only"}
    assert error_of(iam.create_user, **boundary) == (400, "ValidationError")
    assert error_of(iam.get_user, UserName=name) == (404, "NoSuchEntity")
    iam.create_user(UserName=name)
    assert error_of(iam.create_user, UserName=name) == (409, "EntityAlreadyExists")
    assert error_of(iam.put_user_permissions_boundary, **boundary) == (501, "NotImplemented")
    iam.create_access_key(UserName=name)
    assert error_of(iam.delete_user, UserName=name) == (409, "DeleteConflict")


def test_session_of_the_root_key_can_read_and_cannot_create_a_key(iam, sts, connect, name):
    iam.create_user(UserName=name)
    session = connect("iam", sts.get_session_token()["Credentials"])
    assert error_of(session.create_access_key, UserName=name) == (403, "AccessDenied")
    assert session.list_access_keys(UserName=name)["AccessKeyMetadata"] == []


def test_ten_callers_on_three_nodes_all_succeed(tmp_path):
    """Each caller changes the group that gives all of them their permissions."""
    with Cluster(tmp_path, environment={"SOS_MASTER_KEY": MASTER_KEY}) as cluster:
        cluster.start()
        root, document = aws_client(cluster.nodes[0], "iam"), policy(allow("iam:*"))
        root.create_user(UserName="admin")
        root.create_group(GroupName="admins")
        root.put_group_policy(GroupName="admins", PolicyName="all", PolicyDocument=document)
        root.add_user_to_group(GroupName="admins", UserName="admin")
        key = root.create_access_key(UserName="admin")["AccessKey"]
        admins = [aws_client(node, "iam", key) for node in cluster.nodes]

        def work(number):
            admin, name = admins[number % 3], f"n{number}"
            admin.create_user(UserName=name)
            admin.add_user_to_group(GroupName="admins", UserName=name)
            admin.put_group_policy(GroupName="admins", PolicyName=name, PolicyDocument=document)
            admin.create_access_key()

        with ThreadPoolExecutor(10) as pool:
            list(pool.map(work, range(10)))
        for admin in admins:
            assert len(admin.get_group(GroupName="admins")["Users"]) == 11
            assert len(admin.list_group_policies(GroupName="admins")["PolicyNames"]) == 11
            assert len(admin.list_access_keys()["AccessKeyMetadata"]) == 11


@pytest.fixture
def tofu(node, tmp_path):
    with opentofu(node, tmp_path) as run:
        yield run


def test_aws_cli_creates_and_lists_users(node, iam, name, tmp_path):
    aws = aws_cli(node, tmp_path)
    aws("iam", "create-user", "--user-name", f"{name}-a", "--path", f"/{name}/")
    iam.create_user(UserName=f"{name}-b", Path=f"/{name}/")
    listed = json.loads(aws("iam", "list-users", "--path-prefix", f"/{name}/", "--page-size", "1"))
    assert [user["UserName"] for user in listed["Users"]] == [f"{name}-a", f"{name}-b"]


@pytest.mark.long
@pytest.mark.timeout(1800)
def test_opentofu_applies_updates_and_destroys(tofu, node, iam, s3, connect, name, tmp_path):
    shutil.copy(HERE / "identities.tf", tmp_path)
    (tmp_path / "terraform.tfvars.json").write_text(
        json.dumps({"endpoint": node.endpoint, "name": name})
    )
    s3.create_bucket(Bucket=name)

    tofu("apply", "-auto-approve", "-var=edition=1")
    state = json.loads((tmp_path / "terraform.tfstate").read_text())
    app = connect("s3", state["outputs"]["key"]["value"])
    first, second = ({"Bucket": name, "Key": f"{edition} +%/{name}/file"} for edition in (1, 2))
    app.put_object(**first, Body=b"data")
    assert error_of(app.put_object, **second) == (403, "AccessDenied")
    tofu("plan", "-detailed-exitcode", "-var=edition=1")

    assert "0 added, 9 changed, 0 destroyed" in tofu("apply", "-auto-approve", "-var=edition=2")
    app.put_object(**second)
    assert error_of(app.put_object, **first) == (403, "AccessDenied")
    assert app.get_object(**first)["Body"].read() == b"data"
    role = iam.get_role(RoleName=name)["Role"]
    assert (role["Description"], role["MaxSessionDuration"]) == ("Edition 2", 7200)
    assert {tag["Key"] for tag in role["Tags"]} == {"edition", "only-in-2"}

    tofu("destroy", "-auto-approve", "-var=edition=2")
    assert error_of(app.get_object, **first) == (403, "InvalidAccessKeyId")
    assert error_of(iam.get_user, UserName=name) == (404, "NoSuchEntity")
    assert name not in str(iam.list_open_id_connect_providers())
