"""A DeleteObjects that takes several commands reports exactly what happened to each key."""

from contextlib import closing

import boto3
import pytest
from botocore.config import Config
from botocore.exceptions import ClientError

from sos.base.errors import OutcomeUnknown, QueueFull
from sos.base.timing.batch_size import KEYS_MIN
from tests.support.s3.endpoint import ACCESS_KEY, SECRET_KEY, serve

KEYS = [f"k{number:02}" for number in range(KEYS_MIN + 4)]


@pytest.fixture
def endpoint(tmp_path):
    with serve(tmp_path) as endpoint:
        yield endpoint


@pytest.fixture
def s3(endpoint):
    client = boto3.client(
        "s3",
        endpoint_url=f"http://{endpoint.host}:{endpoint.port}",
        aws_access_key_id=ACCESS_KEY,
        aws_secret_access_key=SECRET_KEY,
        region_name="us-east-1",
        config=Config(retries={"total_max_attempts": 1}),
    )
    with closing(client):
        client.create_bucket(Bucket="bucket")
        for key in KEYS:
            client.put_object(Bucket="bucket", Key=key)
        yield client


def fail_after(link, count, error):
    propose = link.propose
    last_index = link.applied_index + count

    async def failing(command):
        if link.applied_index >= last_index:
            raise error
        return await propose(command)

    link.propose = failing


def delete(s3, **fields):
    objects = [{"Key": key, **fields} for key in KEYS]
    return s3.delete_objects(Bucket="bucket", Delete={"Objects": objects})


def keys(rows):
    return [row["Key"] for row in rows]


def stored(s3):
    return keys(s3.list_objects_v2(Bucket="bucket").get("Contents", ()))


def test_each_key_gets_its_own_marker(s3):
    s3.put_bucket_versioning(Bucket="bucket", VersioningConfiguration={"Status": "Enabled"})
    reported = [(row["Key"], row["DeleteMarkerVersionId"]) for row in delete(s3)["Deleted"]]
    markers = s3.list_object_versions(Bucket="bucket")["DeleteMarkers"]
    assert reported == [(row["Key"], row["VersionId"]) for row in markers]
    assert keys(markers) == KEYS


def test_later_refusal_is_reported_for_the_remaining_keys(endpoint, s3):
    fail_after(endpoint.link, 1, QueueFull("busy"))
    response = delete(s3)
    assert keys(response["Deleted"]) == KEYS[:KEYS_MIN]
    assert keys(response["Errors"]) == stored(s3) == KEYS[KEYS_MIN:]
    assert {row["Code"] for row in response["Errors"]} == {"SlowDown"}


@pytest.mark.parametrize(
    ("count", "error", "status"), [(0, QueueFull, 503), (1, OutcomeUnknown, 500)]
)
def test_only_an_unchanged_bucket_gives_503(endpoint, s3, count, error, status):
    fail_after(endpoint.link, count, error("busy"))
    with pytest.raises(ClientError) as raised:
        delete(s3)
    assert raised.value.response["ResponseMetadata"]["HTTPStatusCode"] == status
    assert stored(s3) == KEYS[count * KEYS_MIN :]


def test_conditional_request_stays_one_command(endpoint, s3):
    fail_after(endpoint.link, 1, QueueFull("busy"))
    etag = s3.head_object(Bucket="bucket", Key=KEYS[0])["ETag"]
    assert keys(delete(s3, ETag=etag)["Deleted"]) == KEYS
