"""Answers requests for configurations that SOS lacks, such as ``?logging``. Pure.

Each answer is the one that AWS gives when the configuration is unset. The caller must first check
that the bucket exists.
"""

from typing import Final

from sos.s3.errors import (
    NoSuchConfiguration,
    ReplicationConfigurationNotFoundError,
    S3Error,
)
from sos.s3.protocol.xml import child_texts, parse_document
from sos.s3.routing.operations import GetSubresource, ListObjectAnnotations
from sos.shared.xml_text import document, element

_EMPTY_ROOTS: Final = {
    "accelerate": "AccelerateConfiguration",
    "logging": "BucketLoggingStatus",
}
_EMPTY_LISTS: Final = {
    "analytics": "ListBucketAnalyticsConfigurationResult",
    "inventory": "ListInventoryConfigurationsResult",
    "metrics": "ListMetricsConfigurationsResult",
    "intelligent-tiering": "ListBucketIntelligentTieringConfigurationsOutput",
}
_NOT_FOUND: Final[dict[str, type[S3Error]]] = {
    "replication": ReplicationConfigurationNotFoundError,
}


# The root element and the fields of a PUT document that states the default.
_DEFAULTS: Final[dict[str, tuple[str, dict[str, str]]]] = {
    "abac": ("AbacStatus", {"Status": "Disabled"}),
    "accelerate": ("AccelerateConfiguration", {"Status": "Suspended"}),
    "default-storage-class": (
        "DefaultStorageClassConfiguration",
        {"DefaultStorageClass": "STANDARD"},
    ),
    "logging": ("BucketLoggingStatus", {}),
    "requestPayment": ("RequestPaymentConfiguration", {"Payer": "BucketOwner"}),
}


def states_default(selector: str, data: bytes) -> bool:
    """Return whether the document of a PUT only states the default.

    Raises: MalformedXML, NotImplemented.
    """
    root, fields = _DEFAULTS[selector]
    return child_texts(parse_document(data, root)) == fields


def render_subresource(operation: GetSubresource) -> bytes:
    """Render the unset configuration. Raises: the configuration's 404, where AWS has one."""
    selector = operation.selector
    if selector in _EMPTY_ROOTS:
        return document(_EMPTY_ROOTS[selector])
    if selector in _DEFAULTS:
        root, fields = _DEFAULTS[selector]
        return document(root, *[element(name, text) for name, text in fields.items()])
    if selector in _EMPTY_LISTS:
        if operation.configuration_id is not None:
            raise NoSuchConfiguration(operation.bucket)
        return document(_EMPTY_LISTS[selector], "<IsTruncated>false</IsTruncated>")
    raise _NOT_FOUND[selector](operation.bucket)


def render_no_annotations(operation: ListObjectAnnotations) -> bytes:
    """Render the empty list of an object's annotations."""
    return document(
        "ListObjectAnnotationsOutput",
        "<Annotations></Annotations>",
        element("Bucket", operation.bucket),
        element("Key", operation.key),
        element("AnnotationPrefix", operation.prefix) if operation.prefix else "",
        element("MaxAnnotationResults", str(operation.max_results)),
        element("AnnotationCount", "0"),
    )
