"""Adds the Denies of one bucket policy to another. Both policies must use one cluster's ids."""

import json

from sos.catalog.schema.buckets.protection import BucketProtection
from sos.catalog.schema.model import BucketSetting
from sos.s3.access.policy.namesakes import names_of
from sos.s3.access.policy.notes import Notes
from sos.s3.access.policy.parser import WITH_VARIABLES, split_bindings
from sos.s3.access.policy.references import Row
from sos.s3.access.policy.text import serialize_policy
from sos.s3.protection.carrying import closed_policy, stored_or_closed
from sos.s3.protection.comparison import missing_statements
from sos.s3.protection.named_policy import NamedPolicy


def with_denies(protection: BucketProtection, *others: BucketProtection) -> BucketProtection:
    """Return ``protection`` with each Deny statement of ``others`` that its policy lacks."""
    for other in others:
        if policy := _merged_policy(protection, other):
            documents = protection.documents | {BucketSetting.POLICY: policy}
            protection = protection.with_documents(documents)
    return protection


def _merged_policy(protection: BucketProtection, other: BucketProtection) -> bytes | None:
    """Return the stored policy with the Denies of ``other`` added, or None if nothing changes.

    If the statements cannot form one valid policy, return a policy that denies everything. Leaving
    a Deny out would open the bucket instead.
    """
    own = NamedPolicy(protection)
    theirs = NamedPolicy(other)
    if all(row["Effect"] == "Allow" for row in theirs.rows):
        return None
    added = [row for row in missing_statements(other, protection) if row["Effect"] == "Deny"]
    bindings = theirs.bindings | own.bindings
    notes = Notes()
    for arn, unique_id in theirs.bindings.items():
        # The two policies can bind one ARN to different identities, if the name was deleted and
        # created again. Only one binding survives, so the restrictions must match by name.
        if bindings[arn] != unique_id and (names := names_of(arn)):
            notes.names[arn] = names[0]
    bindings = notes.as_bindings() | bindings
    if not added and bindings == own.bindings:
        return None
    # A policy's Version decides whether "${" starts a variable or is literal text. The merged
    # policy has one Version, so all statements that contain "${" must agree on it.
    parts = [(protection, own.rows), (other, added)]
    version_sensitive = [_policy_document(origin) for origin, rows in parts if "${" in str(rows)]
    if len({document.get("Version") == WITH_VARIABLES for document in version_sensitive}) > 1:
        return closed_policy(protection.bucket)
    if version_sensitive:
        document = version_sensitive[0]
    else:
        document = _policy_document(protection if own.rows else other)
    text = serialize_policy(document | {"Statement": own.rows + added} if added else document)
    return stored_or_closed(text, bindings, protection.bucket)


def _policy_document(protection: BucketProtection) -> Row:
    """Return the JSON of the bucket's policy without its bindings. The policy must exist."""
    _, text = split_bindings(protection.documents[BucketSetting.POLICY])
    document: Row = json.loads(text)
    return document
