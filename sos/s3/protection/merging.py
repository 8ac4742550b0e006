"""Adds the Denies of one bucket policy to another. Both are in the ids of one cluster."""

from __future__ import annotations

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
    """Return ``protection`` with those Deny statements of ``others`` that its policy lacks."""
    for other in others:
        if policy := _merged(protection, other):
            documents = protection.documents | {BucketSetting.POLICY: policy}
            protection = protection.with_documents(documents)
    return protection


def _merged(protection: BucketProtection, other: BucketProtection) -> bytes | None:
    """Return None if nothing changes. Statements that fit into no one policy deny everything."""
    own = NamedPolicy(protection)
    theirs = NamedPolicy(other)
    if all(row["Effect"] == "Allow" for row in theirs.rows):
        return None
    added = [row for row in missing_statements(other, protection) if row["Effect"] == "Deny"]
    bindings = theirs.bindings | own.bindings
    notes = Notes()
    for arn, unique_id in theirs.bindings.items():
        if bindings[arn] != unique_id and (names := names_of(arn)):  # The name had two holders.
            notes.names[arn] = names[0]
    bindings = notes.as_bindings() | bindings
    if not added and bindings == own.bindings:
        return None
    # A policy's version decides whether "${" starts a variable.
    parts = [(protection, own.rows), (other, added)]
    deciding = [_document(each) for each, rows in parts if "${" in str(rows)]
    if len({each.get("Version") == WITH_VARIABLES for each in deciding}) > 1:
        return closed_policy(protection.bucket)
    document = deciding[0] if deciding else _document(protection if own.rows else other)
    text = serialize_policy(document | {"Statement": own.rows + added} if added else document)
    return stored_or_closed(text, bindings, protection.bucket)


def _document(protection: BucketProtection) -> Row:
    _, text = split_bindings(protection.documents[BucketSetting.POLICY])
    document: Row = json.loads(text)
    return document
