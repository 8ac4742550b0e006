"""boto3 clients and policy documents for tests of IAM and STS."""

import json

import boto3
from botocore.config import Config

from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY

ROOT = {"AccessKeyId": ROOT_ACCESS_KEY, "SecretAccessKey": ROOT_SECRET_KEY}


def aws_client(node, service, credentials=ROOT, *, region="us-east-1"):
    """``credentials`` is IAM's ``AccessKey`` or STS's ``Credentials``, as boto3 returns them."""
    return boto3.client(
        service,
        endpoint_url=f"http://127.0.0.1:{node.s3_port}",
        aws_access_key_id=credentials["AccessKeyId"],
        aws_secret_access_key=credentials["SecretAccessKey"],
        aws_session_token=credentials.get("SessionToken"),
        region_name=region,
        config=Config(
            parameter_validation=service != "sts",  # boto3 would insist on a RoleArn.
            retries={"max_attempts": 0},
            **({"signature_version": "s3v4"} if service == "s3" else {}),
        ),
    )


def policy(*statements):
    return json.dumps({"Version": "2012-10-17", "Statement": statements})


def allow(action, resource="*", **more):
    return {"Effect": "Allow", "Action": action, "Resource": resource, **more}


def trust(principal, action="sts:AssumeRole", **more):
    return policy({"Effect": "Allow", "Principal": principal, "Action": action, **more})


def create_user(iam, name, *statements):
    """Create a user with an inline policy. Returns its ARN and an access key."""
    arn = iam.create_user(UserName=name)["User"]["Arn"]
    if statements:
        iam.put_user_policy(UserName=name, PolicyName="own", PolicyDocument=policy(*statements))
    return arn, iam.create_access_key(UserName=name)["AccessKey"]


def create_role(iam, name, trust_policy, *statements):
    """Create a role with an inline policy, and return its ARN."""
    arn = iam.create_role(RoleName=name, AssumeRolePolicyDocument=trust_policy)["Role"]["Arn"]
    if statements:
        iam.put_role_policy(RoleName=name, PolicyName="own", PolicyDocument=policy(*statements))
    return arn


def credentials(pair):
    return {"AccessKeyId": pair["access_key"], "SecretAccessKey": pair["secret_key"]}
