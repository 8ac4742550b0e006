"""Creates boto3 clients, and reads the objects, errors and responses that boto3 returns."""

from collections.abc import Callable
from contextlib import closing
from typing import Any

import boto3
import pytest
from botocore.config import Config
from botocore.exceptions import ClientError
from botocore.loaders import Loader
from botocore.model import ServiceModel
from botocore.parsers import RestXMLParser

from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY

MODEL = ServiceModel(Loader().load_service_model("s3", "service-2"))
DECLARATION = b'<?xml version="1.0" encoding="UTF-8"?>'


def parse_response(operation: str, body: bytes, status: int = 200) -> dict[str, Any]:
    """Parse a response as an SDK does."""
    assert body.startswith(DECLARATION)
    shape = MODEL.operation_model(operation).output_shape
    found: dict[str, Any] = RestXMLParser().parse(
        {"body": body, "headers": {}, "status_code": status}, shape
    )
    found.pop("ResponseMetadata", None)
    return found


def connect(endpoint, access_key=ROOT_ACCESS_KEY, secret_key=ROOT_SECRET_KEY, **config):
    return closing(
        boto3.client(
            "s3",
            endpoint_url=endpoint,
            aws_access_key_id=access_key,
            aws_secret_access_key=secret_key,
            region_name="us-east-1",
            config=Config(**config),
        )
    )


def error_of(call, **arguments):
    with pytest.raises(ClientError) as caught:
        call(**arguments)
    return caught.value.response["Error"]


def retried(answer):
    assert answer["ResponseMetadata"]["RetryAttempts"] >= 1, "no response was lost"
    return answer


def refused(call: Callable[[], Any]) -> tuple[str, int, dict[str, Any]]:
    with pytest.raises(ClientError) as caught:
        call()
    response = caught.value.response
    return (
        response["Error"]["Code"],
        response["ResponseMetadata"]["HTTPStatusCode"],
        response["Error"],
    )


def read(s3: Any, bucket: str, key: str = "k", **more: Any) -> bytes:
    body: bytes = s3.get_object(Bucket=bucket, Key=key, **more)["Body"].read()
    return body


def denied(call: Any, **arguments: Any) -> str:
    with pytest.raises(ClientError) as caught:
        call(**arguments)
    return f"{caught.value.response['Error']['Code']}"


def contents(s3, bucket):
    keys = [row["Key"] for row in s3.list_objects_v2(Bucket=bucket).get("Contents", [])]
    return {key: s3.get_object(Bucket=bucket, Key=key)["Body"].read() for key in keys}
