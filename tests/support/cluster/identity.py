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
            retries={"max_attempts": 0},
            **({"signature_version": "s3v4"} if service == "s3" else {}),
        ),
    )


def policy(*statements):
    return json.dumps({"Version": "2012-10-17", "Statement": statements})


def allow(action, resource="*", **more):
    return {"Effect": "Allow", "Action": action, "Resource": resource, **more}
