"""Keeps a restored bucket from granting more access than the original did."""

from __future__ import annotations

import json
from functools import partial

from sos.catalog.schema.model import BucketRecord, BucketSetting
from sos.catalog.store.row_reader import RowReader
from sos.s3.access.bucket_settings import Ownership, block_of, ownership_of
from sos.s3.access.policy.binding import with_principals_replaced
from sos.s3.access.policy.model import ARN_PREFIX
from sos.s3.access.policy.patterns import Pattern
from sos.tools.restore.staging import decoding_rows
from sos.tools.transfer.ingest_client import IngestClient


async def lacking_restriction(
    ingest: IngestClient, rows: RowReader, source: BucketRecord, into: str
) -> str:
    """Why ACLs could grant more in the bucket ``into`` than they did in ``source``, or ""."""
    found = (await ingest.find_bucket(into)).bucket
    now = {each.setting: each.document for each in found.settings} if found else {}
    then = partial(rows.setting, source.bucket_id)
    block, ownership = BucketSetting.PUBLIC_ACCESS_BLOCK, BucketSetting.OWNERSHIP
    with decoding_rows():
        policy = then(BucketSetting.POLICY)
        if policy and source.name != into:
            policy = renamed_policy(policy, into)
        if not _denials(policy) <= _denials(now.get(BucketSetting.POLICY)):
            return f"{into} lacks a Deny statement of the original's policy"
        if ownership_of(now.get(ownership)) is Ownership.ENFORCED:
            return ""
        if ownership_of(then(ownership)) is Ownership.ENFORCED:
            return f"the original had ACLs disabled, and {into} has not"
        if block_of(then(block)).ignore_acls and not block_of(now.get(block)).ignore_acls:
            return f"the original ignored public ACLs, and {into} does not"
    return ""


def _denials(policy: bytes | None) -> set[str]:
    """The Deny statements of a policy in a comparable form, with users and roles by unique id."""
    if not policy:
        return set()
    bindings = json.loads(policy).get("Bindings", {})
    statements = json.loads(with_principals_replaced(policy, bindings))["Statement"]
    return {
        json.dumps(statement, sort_keys=True)
        for statement in (statements if isinstance(statements, list) else [statements])
        if statement["Effect"] == "Deny"
    }


def renamed_policy(document: bytes, bucket: str) -> bytes:
    """Make each resource name ``bucket``. In a valid policy, each matches the old bucket.

    Raises: ValueError, LookupError or TypeError if ``document`` is not a policy.
    """

    def renamed(resource: str) -> list[str]:
        name, slash, key = str(resource).removeprefix(ARN_PREFIX).partition("/")
        arn = f"{ARN_PREFIX}{bucket}"
        if name.startswith("*") and Pattern(name).matches(bucket):
            return [resource]
        if name.endswith("*") and not slash:  # This covers the bucket and its objects.
            return [arn, f"{arn}/*"]
        return [f"{arn}{slash}{key}"]

    policy = json.loads(document)
    statements = policy["Statement"]
    for statement in statements if isinstance(statements, list) else [statements]:
        for field in {"Resource", "NotResource"}.intersection(statement):
            old = statement[field]
            new = [arn for one in (old if isinstance(old, list) else [old]) for arn in renamed(one)]
            statement[field] = new if isinstance(old, list) or len(new) > 1 else new[0]
    return json.dumps(policy, ensure_ascii=False, separators=(",", ":")).encode()
