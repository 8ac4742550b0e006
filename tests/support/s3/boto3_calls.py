"""Creates boto3 clients, and reads the objects, errors and responses that boto3 returns."""

from __future__ import annotations

from typing import Any

from botocore.loaders import Loader
from botocore.model import ServiceModel
from botocore.parsers import RestXMLParser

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
