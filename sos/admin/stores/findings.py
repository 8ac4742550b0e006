"""The findings of `sos doctor` that name users and policies, which the public status must not.

This module imports the policy language and aiohttp, so the core loads it on first use.
"""

import asyncio
from collections import defaultdict
from collections.abc import Callable, Iterator
from copy import replace
from functools import partial
from typing import Final

from sos.base.names.kms_key import KmsKey
from sos.base.reporting.log_text import printable
from sos.catalog.rules.mirror.reads import mirrors
from sos.catalog.rules.security.stored_policies import (
    StoredPolicy,
    bucket_policies,
    identity_policies,
)
from sos.catalog.schema import keys, records
from sos.catalog.schema.buckets.bucket_aspects import ACCESS_SETTINGS
from sos.catalog.schema.buckets.protection import BucketProtection
from sos.catalog.schema.mirroring.mirror_tables import MIRRORS
from sos.catalog.schema.mirroring.mirrors import MirrorAccess
from sos.catalog.schema.model import BucketRecord, account_number
from sos.catalog.store.reading.views import View
from sos.mirror.protection import as_current, current_differences, plan_promotion
from sos.mirror.skipped import skipped_buckets
from sos.s3.access.kms import serves_anonymous_clients
from sos.s3.access.policy.model import PolicyKind
from sos.s3.access.policy.parser import parse_policy
from sos.s3.access.policy.trust import open_to_other_customers
from sos.s3.protection.kms import listing_other_keys, may_have_kms_objects, without_kms_readers
from sos.s3.protection.lapsed_denies import lapsed_denies
from sos.s3.protection.mistyped_denies import mistyped_denies
from sos.shared.mirrors import ALL_BUCKETS
from sos.status.doctor.findings import Finding, Severity, strict_note
from sos.status.doctor.runbooks import Runbook

_Check = Callable[[View], Iterator[Finding]]
_SHOWN_MAX: Final = 10  # For each runbook.
_KMS_WORD: Final = "kms-key-id"


async def protection_findings(open_view: Callable[[], View], kms_key: KmsKey) -> list[Finding]:
    """Examine this node's catalog. Like the status, that needs no majority."""
    with open_view() as view:
        checks = [*_checks(view, kms_key)]
    by_runbook: dict[Runbook, list[Finding]] = defaultdict(list)
    for check in checks:
        with open_view() as view:
            for finding in check(view):
                by_runbook[finding.runbook].append(replace(finding, what=printable(finding.what)))
        await asyncio.sleep(0)
    return [finding for alike in by_runbook.values() for finding in _shortened(alike)]


def _checks(view: View, kms_key: KmsKey) -> Iterator[_Check]:
    """Yield the checks. Each must be short, because it runs on Raft's event loop."""
    yield _check_unmirrored_buckets
    yield _check_unencrypted_mirror_secrets
    yield from (
        partial(_check_mirror_protection, mirror.bucket, kms_key) for mirror in mirrors(view)
    )
    for policy in (*bucket_policies(view), *identity_policies(view, "Deny")):
        yield partial(_check_denies, policy)
    for policy in (*bucket_policies(view), *identity_policies(view, _KMS_WORD)):
        if _KMS_WORD in policy.text.lower() and not policy.is_trust:
            yield partial(_check_kms_key, policy, kms_key)
    if kms_key.minio_compat:
        for row in view.scan_rows(keys.BUCKET, keys.BUCKET):
            yield partial(_check_kms_readers, records.decode_bucket(*row), kms_key)
    for policy in identity_policies(view, "Federated"):
        if policy.is_trust:
            yield partial(_check_trust, policy)


def _shortened(alike: list[Finding]) -> Iterator[Finding]:
    ordered = sorted(alike, key=lambda finding: not finding.fails_strict)
    yield from ordered[:_SHOWN_MAX]
    if rest := ordered[_SHOWN_MAX:]:
        what = f"{len(rest):,} more of this kind, such as: {rest[0].what}"
        yield replace(rest[0], what=what)


def _check_mirror_protection(name: str, kms_key: KmsKey, view: View) -> Iterator[Finding]:
    """Report how a mirror's protection differs from its source's, now and after a promotion."""
    mirror = view.get(MIRRORS, name)
    if mirror is None or name == ALL_BUCKETS or not mirror.states:
        return
    if current := current_differences(view, mirror):
        messages = (as_current(difference, mirror).message for difference in current)
        what = f"mirror of {name}: {' '.join(messages)}"
        do = f"correct that, or run `sos mirror set {name} --access own` if it is intended"
        note = strict_note(Runbook.MIRROR_OPEN, what, do)
        if mirror.access is MirrorAccess.OWN:
            note = replace(note, do="nothing, if `--access own` is intended", fails_strict=False)
        yield note
    if planned := plan_promotion(view, mirror, kms_key=kms_key).differences:
        what = (
            f"after a promotion of {name}: {' '.join(difference.message for difference in planned)}"
        )
        do = f"see `sos mirror promote {name} --dry-run`, and prepare this cluster"
        is_avoidable = not all(difference.is_usual_for_mirror for difference in planned)
        yield replace(strict_note(Runbook.MIRROR_PROMOTION, what, do), fails_strict=is_avoidable)


def _check_unmirrored_buckets(view: View) -> Iterator[Finding]:
    search = view.get(MIRRORS, ALL_BUCKETS)
    if search is None:
        return
    for skipped in skipped_buckets(view, search):
        do = "a failover would lack what is skipped: include it, unless that is intended"
        note = strict_note(Runbook.MIRROR_SKIPS, f"sos mirror {skipped.describe()}", do)
        yield replace(note, fails_strict=not skipped.is_excluded)


def _check_denies(policy: StoredPolicy, view: View) -> Iterator[Finding]:
    for what in mistyped_denies(policy):
        yield strict_note(Runbook.MISTYPED_DENY, what, "correct the policy, and store it again")
    if policy.bucket and (bucket := view.bucket(policy.bucket)):
        for deny in lapsed_denies(view, bucket):
            yield strict_note(Runbook.MISTYPED_DENY, f"{policy.title} {deny.what}", deny.do)


def _check_kms_key(policy: StoredPolicy, kms_key: KmsKey, _: View) -> Iterator[Finding]:
    kind = PolicyKind.BUCKET if policy.bucket else PolicyKind.IDENTITY
    statements = parse_policy(policy.text, kind, bucket=policy.bucket).statements
    if any(listing_other_keys(statements, kms_key)):
        account = f" in the account {account_number(policy.account)}" if policy.account else ""
        yield Finding(
            severity=Severity.NOTE,
            runbook=Runbook.OTHER_KMS_KEY,
            what=f"{policy.title}{account} requires another KMS key than {kms_key.name!r}",
            do=f"list {kms_key.name!r} in the policy, or give the key its former name",
        )


def _check_kms_readers(bucket: BucketRecord, kms_key: KmsKey, view: View) -> Iterator[Finding]:
    stored = {setting: view.setting(bucket.bucket_id, setting) for setting in ACCESS_SETTINGS}
    access = BucketProtection(bucket=bucket.name).with_documents(stored)
    if without_kms_readers(access, kms_key) == access or not may_have_kms_objects(view, bucket):
        return
    if not serves_anonymous_clients(view, kms_key):
        yield Finding(
            severity=Severity.NOTE,
            runbook=Runbook.CLOSED_KMS_OBJECTS,
            what=f"the store has run in AWS mode, so no public policy or ACL in {bucket.name} "
            "opens its aws:kms objects",
            do="nothing, unless anonymous clients should read them in every public bucket; then "
            "restart each node with --s3-anonymous-kms true",
        )
    else:
        yield Finding(
            severity=Severity.NOTE,
            runbook=Runbook.PUBLIC_KMS_OBJECTS,
            what=f"in MinIO mode, a public policy or ACL in {bucket.name} would also open any "
            "aws:kms objects",
            do="nothing, if there are none or that is intended; otherwise block the bucket's "
            "public access",
        )


def _check_trust(policy: StoredPolicy, _: View) -> Iterator[Finding]:
    if mistake := open_to_other_customers(parse_policy(policy.text, PolicyKind.TRUST)):
        account = f" in the account {account_number(policy.account)}" if policy.account else ""
        what = f"{policy.title}{account} is too wide. {mistake}"
        yield strict_note(Runbook.WIDE_TRUST, what, "correct the policy, and store it again")


def _check_unencrypted_mirror_secrets(view: View) -> Iterator[Finding]:
    selections = {
        (
            mirror.source.access_key,
            mirror.source.url,
            ALL_BUCKETS if mirror.is_from_all else mirror.bucket,
        )
        for mirror in mirrors(view)
        if not mirror.source.secret.key_id
    }
    for access_key, url, name in sorted(selections):
        selection = "--all" if name == ALL_BUCKETS else name
        yield strict_note(
            Runbook.MIRROR_SECRET,
            f"the secret of the key {access_key} of {url} is stored in clear in this cluster",
            f"start every member with a master key; then run `sos mirror set {selection} --new-key`"
            " with a new key, and revoke the old one at the source: journals and backups keep it",
        )
