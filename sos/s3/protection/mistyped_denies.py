"""Reports the stored policies that have a Deny which can never match."""

from collections.abc import Iterator

from sos.catalog.rules.security.stored_policies import StoredPolicy
from sos.catalog.schema.model import account_number
from sos.s3.access.policy.ineffective import ineffective_denies
from sos.s3.access.policy.model import PolicyKind


def mistyped_denies(policy: StoredPolicy) -> Iterator[str]:
    """Yield a sentence for each Deny of ``policy`` that can never match."""
    kind = PolicyKind.TRUST if policy.is_trust else PolicyKind.IDENTITY
    if policy.bucket:
        kind = PolicyKind.BUCKET
    account = f" in the account {account_number(policy.account)}" if policy.account else ""
    for mistake in ineffective_denies(policy.text, kind, bucket=policy.bucket):
        yield f"{policy.title}{account} has a mistake. {mistake}"
