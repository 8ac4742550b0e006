"""The truth about configurations that do not exist: what GET on a sub-resource answers. Pure.

Source: s3.md 1.4. The caller has found the bucket first.
"""

from __future__ import annotations

from typing import Final

from sos.s3.errors import (
    NoSuchConfiguration,
    NoSuchWebsiteConfiguration,
    ReplicationConfigurationNotFoundError,
    S3Error,
    ServerSideEncryptionConfigurationNotFoundError,
)
from sos.s3.protocol.xml import child_texts, document, parse_document
from sos.s3.routing.operations import GetSubresource

_EMPTY_ROOTS: Final = {
    "accelerate": "AccelerateConfiguration",
    "logging": "BucketLoggingStatus",
    "notification": "NotificationConfiguration",
}
_EMPTY_LISTS: Final = {
    "analytics": "ListBucketAnalyticsConfigurationResult",
    "inventory": "ListInventoryConfigurationsResult",
    "metrics": "ListMetricsConfigurationsResult",
    "intelligent-tiering": "ListBucketIntelligentTieringConfigurationsOutput",
}
_NOT_FOUND: Final[dict[str, type[S3Error]]] = {
    "encryption": ServerSideEncryptionConfigurationNotFoundError,
    "replication": ReplicationConfigurationNotFoundError,
    "website": NoSuchWebsiteConfiguration,
}


# What a bucket without any configuration is set to, as a PUT may say it: root, and the fields below it.
_IN_FORCE: Final[dict[str, tuple[str, dict[str, str]]]] = {
    "accelerate": ("AccelerateConfiguration", {"Status": "Suspended"}),
    "logging": ("BucketLoggingStatus", {}),
    "notification": ("NotificationConfiguration", {}),
    "requestPayment": ("RequestPaymentConfiguration", {"Payer": "BucketOwner"}),
}


def is_in_force(selector: str, data: bytes) -> bool:
    """Whether the document of a PUT asks for nothing but what holds anyway.

    Raises: MalformedXML, NotImplemented.
    """
    root, fields = _IN_FORCE[selector]
    return child_texts(parse_document(data, root)) == fields


def render_subresource(operation: GetSubresource) -> bytes:
    """The document of a 200. Raises: the 404 of the configuration."""
    selector = operation.selector
    if selector in _EMPTY_ROOTS:
        return document(_EMPTY_ROOTS[selector])
    if selector == "requestPayment":
        return document("RequestPaymentConfiguration", "<Payer>BucketOwner</Payer>")
    if selector in _EMPTY_LISTS:
        if operation.configuration_id is not None:
            raise NoSuchConfiguration(operation.bucket)
        return document(_EMPTY_LISTS[selector], "<IsTruncated>false</IsTruncated>")
    raise _NOT_FOUND[selector](operation.bucket)
