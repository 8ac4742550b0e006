"""Session policies for one table, in the shapes that two Iceberg catalogs send to AssumeRole."""

import json
import re

READ = ["s3:GetObject", "s3:GetObjectVersion"]
WRITE = ["s3:PutObject", "s3:DeleteObject"]
UPLOAD = ["s3:AbortMultipartUpload", "s3:ListMultipartUploadParts"]


def lakekeeper(bucket, table):
    return _policy(bucket, table, READ + WRITE + UPLOAD)


def polaris(bucket, table):
    kms = _allow(["kms:DescribeKey", "kms:Decrypt"], "arn:aws:kms:us-east-1:123456789012:key/*")
    return _policy(bucket, table, READ + WRITE, kms)


def _policy(bucket, table, actions, *more):
    pattern = re.sub(r"[*?$]", r"${\g<0>}", table) + "/*"
    arn = f"arn:aws:s3:::{bucket}"
    statements = [
        _allow(actions, [f"{arn}/{pattern}"]),
        _allow("s3:ListBucket", arn, Condition={"StringLike": {"s3:prefix": pattern}}),
        _allow("s3:GetBucketLocation", arn),
        *more,
    ]
    return json.dumps({"Version": "2012-10-17", "Statement": statements})


def _allow(action, resource, **more):
    return {"Effect": "Allow", "Action": action, "Resource": resource, **more}
