"""Snapshots and forks through tigris-boto3-ext. The arguments are the endpoint and the two keys."""

import sys

import boto3
import tigris_boto3_ext as tigris
from botocore.exceptions import ClientError

endpoint, access_key, secret_key = sys.argv[1:]
s3 = boto3.client(
    "s3",
    endpoint_url=endpoint,
    aws_access_key_id=access_key,
    aws_secret_access_key=secret_key,
    region_name="us-east-1",
)


def error_of(call, *arguments):
    try:
        call(s3, *arguments)
    except ClientError as error:
        return error.response["Error"]["Code"]
    return None


def versions():
    return [one["Name"].split(";")[0] for one in tigris.list_snapshots(s3, "tigris")["Buckets"]]


tigris.create_snapshot_bucket(s3, "tigris")
assert tigris.has_snapshot_enabled(s3, "tigris")
s3.put_object(Bucket="tigris", Key="k", Body=b"old")
first = tigris.get_snapshot_version(tigris.create_snapshot(s3, "tigris", "daily"))
s3.put_object(Bucket="tigris", Key="k", Body=b"newer")
s3.put_object(Bucket="tigris", Key="added")
second = tigris.get_snapshot_version(tigris.create_snapshot(s3, "tigris"))
assert versions() == [first, second]

assert tigris.get_object_from_snapshot(s3, "tigris", "k", first)["Body"].read() == b"old"
assert tigris.head_object_from_snapshot(s3, "tigris", "k", second)["ContentLength"] == 5
assert tigris.list_objects_from_snapshot(s3, "tigris", first)["KeyCount"] == 1

for fork, version, body in (("tigris-then", first, b"old"), ("tigris-now", None, b"newer")):
    tigris.create_fork(s3, fork, "tigris", version)
    assert s3.get_object(Bucket=fork, Key="k")["Body"].read() == body
assert error_of(tigris.create_fork, "tigris-now", "tigris") == "BucketAlreadyOwnedByYou"

tigris.delete_snapshot(s3, "tigris", first)
assert versions() == [second]
assert error_of(tigris.delete_snapshot, "tigris", first) == "NoSuchSnapshot"
assert error_of(tigris.get_object_from_snapshot, "tigris", "k", first) == "NoSuchBucket"
assert error_of(tigris.create_snapshot, "tigris-missing") == "NoSuchBucket"
