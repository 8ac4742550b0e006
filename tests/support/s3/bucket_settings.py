"""Builds a bucket's policy, ownership, ACL and versioning, and sets them with boto3."""

import json
from typing import Any

ENFORCED = {"Rules": [{"ObjectOwnership": "BucketOwnerEnforced"}]}
WRITER = {"Rules": [{"ObjectOwnership": "ObjectWriter"}]}
EXPIRY = {"Rules": [{"ID": "r", "Status": "Enabled", "Filter": {}, "Expiration": {"Days": 1}}]}


def policy(bucket: str, *actions: str, **more: Any) -> str:
    statement = {
        "Effect": "Allow",
        "Principal": "*",
        "Action": actions or "s3:GetObject",
        "Resource": [f"arn:aws:s3:::{bucket}", f"arn:aws:s3:::{bucket}/*"],
    }
    return json.dumps({"Version": "2012-10-17", "Statement": [statement | more]})


def set_versioning(s3: Any, bucket: str, status: str) -> None:
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": status})


def statement(effect, arn="*", **more):
    return {"Effect": effect, "Principal": {"AWS": arn}, "Action": "s3:GetObject", **more}


def put_policy(s3, bucket, *statements):
    scoped = [one | {"Resource": f"arn:aws:s3:::{bucket}/*"} for one in statements]
    policy = {"Version": "2012-10-17", "Statement": scoped}
    s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps(policy))


def put_public_acl(s3, bucket):
    s3.delete_public_access_block(Bucket=bucket)
    s3.delete_bucket_ownership_controls(Bucket=bucket)
    s3.put_bucket_acl(Bucket=bucket, ACL="public-read")
