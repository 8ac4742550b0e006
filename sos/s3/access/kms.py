"""Decides who may use the store's KMS key, and so read or write ``aws:kms`` objects. Pure.

The key has no policy of its own, so a use needs no grant. A Deny in the caller's policies refuses
it, and only under MinIO's rules may an anonymous caller use the key. A bucket policy covers only
its bucket. The actions of each operation are those of the S3 API reference.
"""

from collections.abc import Mapping
from copy import replace
from typing import TYPE_CHECKING, Final

from msgspec import Struct

from sos.base.errors import NotAllowed
from sos.base.names.kms_key import KmsKey
from sos.catalog.rules.security.aws_mode import kms_key_in
from sos.catalog.schema.model import BucketRecord, Encryption, KmsLabel
from sos.catalog.schema.security.condition_keys import RESOURCE_ACCOUNT_KEYS
from sos.s3.access.actions import GET
from sos.s3.access.decisions import Decision, Grant, decision_of
from sos.s3.access.policy.context import CUSTOMER_KEY, SSE_KEY
from sos.s3.access.policy.kms_denies import (
    CALLER_ACCOUNT,
    DECRYPT,
    GENERATE_DATA_KEY,
    OBJECT_ARN,
    S3_SERVICE,
    VIA_SERVICE,
    assumed_keys,
)
from sos.s3.access.policy.model import ARN_PREFIX
from sos.s3.access.principals.principal import Principal
from sos.s3.errors import AccessDenied
from sos.s3.protocol.encryption import AWS_KMS, BUCKET_KEY_HEADER
from sos.s3.routing import operations as ops
from sos.service.encryption.implied_keys import default_key, kept_key
from sos.service.encryption.key_requests import ServerKey, kms_label_of

if TYPE_CHECKING:
    from sos.catalog.store.reading.views import View

_NOT_DENIED: Final = Decision(Grant.OWNER, cause="no policy denies it, and it needs no Allow")
_WITH_CHECKSUMS: Final = frozenset({"Checksum", "ObjectParts"})


class KmsUse(Struct, frozen=True):
    """One of ``KMS_ACTIONS`` for an object. Without a bucket, it is for any object."""

    action: str
    bucket: str = ""
    key: str = ""
    label: KmsLabel = KmsLabel.WITHOUT_BUCKET_KEY


def decide_kms(
    principal: Principal, use: KmsUse, context: Mapping[str, str], kms_key: KmsKey
) -> Decision:
    """Decide ``use`` for a signed request, whose condition keys are in ``context``."""
    request = principal.request(use.action, "", context)
    keys = {name: text for name, text in request.context.items() if not name.startswith("s3:")}
    keys |= dict.fromkeys((CALLER_ACCOUNT, *RESOURCE_ACCOUNT_KEYS), principal.number)
    keys |= {VIA_SERVICE: S3_SERVICE, "aws:viaawsservice": "true"}
    has_bucket_key = use.label is KmsLabel.WITH_BUCKET_KEY
    keys[OBJECT_ARN] = ARN_PREFIX + (use.bucket if has_bucket_key else f"{use.bucket}/{use.key}")
    request = replace(request, context=keys)
    for statement, exempt_names in principal.kms_denies:
        is_exempt = any(pattern.matches(name) for pattern in exempt_names for name in kms_key.names)
        if is_exempt or not statement.covers(use.action):
            continue
        known = (test for test in statement.conditions if use.bucket or test.key != OBJECT_ARN)
        if replace(statement, conditions=tuple(known)).applies(request):
            if assumed := ", ".join(assumed_keys(statement)):
                cause = f"{statement} denies it, as SOS cannot evaluate its condition on {assumed}"
                return Decision(None, statement, cause)
            return decision_of(statement)
    return _NOT_DENIED


def check_kms(
    principal: Principal, use: KmsUse, context: Mapping[str, str], kms_key: KmsKey
) -> None:
    """Check that ``decide_kms`` allows ``use``. Raises: NotAllowed."""
    if not (decision := decide_kms(principal, use, context, kms_key)).is_allowed:
        message = (
            f"Access Denied: {principal.arn} is not authorized to perform {use.action}, which the"
            f" aws:kms object {use.key!r} needs: {decision.reason}."
        )
        raise NotAllowed(AccessDenied(message=message))


def serves_anonymous_clients(view: View, kms_key: KmsKey) -> bool:
    """Whether public grants cover the ``aws:kms`` objects of this store."""
    return kms_key_in(view, kms_key).minio_compat


def kms_limits(principal: Principal) -> list[str]:
    """Return the phrases for a summary of rights, which already reflects a Deny of all reads."""
    denies = [
        statement
        for statement, _ in principal.kms_denies
        if not (statement.conditions and statement.covers(GET))
    ]
    return [
        f"a Deny limits {verb} aws:kms objects"
        for action, verb in ((DECRYPT, "reading"), (GENERATE_DATA_KEY, "writing"))
        if any(statement.covers(action) for statement in denies)
    ]


def check_fork(principal: Principal) -> None:
    """Refuse a fork whose new name would lift a Deny of decryption. Raises: NotAllowed."""
    for statement, _ in principal.kms_denies:
        if statement.covers(DECRYPT) and OBJECT_ARN in statement.condition_keys:
            message = (
                f"Access Denied: {statement} denies {DECRYPT} by the names of objects, which a fork"
                " changes. Copy the objects instead."
            )
            raise NotAllowed(AccessDenied(message=message))


def needs_decryption(read: ops.BucketOperation) -> bool:
    """Whether a read returns the content of an object, or a checksum of it."""
    if isinstance(read, ops.GetObjectAttributes):
        return not _WITH_CHECKSUMS.isdisjoint(read.wanted)
    if isinstance(read, ops.HeadObject):
        return read.shows_checksum
    return isinstance(read, ops.GetObject)


def label_in(encryption: Encryption | None) -> KmsLabel | None:
    """Return the label of an object or upload, which only ``aws:kms`` has."""
    return None if encryption is None else encryption.kms_label


def label_of_write(
    view: View, bucket: BucketRecord, context: Mapping[str, str], source: Encryption | None = None
) -> KmsLabel | None:
    """Return the label that a write with these condition keys gets. ``source`` is a copy's."""
    mode = context.get(SSE_KEY)
    if CUSTOMER_KEY in context or mode not in (None, AWS_KMS):
        return None
    if mode is None and (kept := kept_key(view, bucket, source)):
        return kept.kms_label
    default = kms_label_of(default_key(view, bucket))
    if mode is None and default is None:
        return None
    if (asked := context.get(f"s3:{BUCKET_KEY_HEADER}")) is not None:
        return ServerKey.kms(has_bucket_key=asked.lower() == "true").kms_label
    return default or KmsLabel.WITHOUT_BUCKET_KEY
