"""Compares who may assume the roles that have access to a mirror's bucket."""

from collections.abc import Iterator, Sequence

from sos.catalog.rules.security.identity_reader import IdentityReader
from sos.catalog.schema.security.identities import IdentityKind, IdentityRecord
from sos.catalog.schema.security.identity_tables import holder_digest
from sos.mirror.client import quoted
from sos.mirror.corrections import command
from sos.mirror.rule_comparison import NO_SESSIONS, RuleComparison, more_open, stricter, uncompared
from sos.s3.access.policy.binding import find_account
from sos.s3.access.policy.model import Effect
from sos.s3.access.principals.principal import principal_of
from sos.s3.access.reports.holders import Holder, IdentityHolder, KeyHolder
from sos.s3.protection.excess_rights import excess_actions
from sos.s3.protection.session_rights import (
    ASSUME_ROLE,
    Trustee,
    TrustReader,
    trust_policy,
    trustee_digest,
    trustee_label,
)
from sos.service.mirror.messages import Layers, RoleTrust
from sos.shared.differences import AspectDifference


def trust_differences(
    comparison: RuleComparison, holders: Sequence[Holder]
) -> Iterator[AspectDifference]:
    """Compare the trust policies of the roles that both sites have.

    ``sos.mirror.rights`` reports the roles that only this site has.
    """
    sessions = comparison.sessions
    sent = {trust.digest: trust for trust in sessions.roles} if sessions else {}
    reader = TrustReader(comparison.rows, holders)
    unknown = []
    for holder in holders:
        if not isinstance(holder, IdentityHolder) or holder.identity.kind is not IdentityKind.ROLE:
            continue
        digest = holder_digest(holder.label)
        if not holder.is_enabled or digest not in comparison.originals:
            continue
        if not (abilities := comparison.abilities(comparison.here(holder))):
            continue
        role = holder.identity
        trustees = reader.trustees(role) if digest in sent else None
        if trustees is None:
            unknown.append(role.name)
            continue
        yield from _differences(comparison, role, abilities, trustees, sent[digest])
        if _trusts_other_account(comparison, role):
            yield uncompared(f"The role {role.name} trusts other accounts, which are not compared.")
    if unknown:
        cause = "There are too many users or roles" if sessions else NO_SESSIONS
        yield uncompared(
            f"{cause}, so it is unknown whether the same callers may assume these roles there: "
            f"{', '.join(unknown)}. Compare `sos role show` at both sites."
        )


def _differences(
    comparison: RuleComparison,
    role: IdentityRecord,
    abilities: str,
    trustees: list[tuple[Trustee, Layers]],
    sent: RoleTrust,
) -> Iterator[AspectDifference]:
    """Yield who can assume ``role`` only here, and who can only at the source.

    ``trustees`` are the local ones, and ``sent`` has the source's. ``abilities`` says what the role
    can do, for the messages.
    """
    assert comparison.sessions is not None
    there = {trustee.digest: trustee for trustee in sent.trustees}
    known = {*comparison.originals, *comparison.former, *comparison.sessions.issuers}
    wider: list[str] = []
    local: list[str] = []
    narrower: list[str] = []
    for trustee, layers in trustees:
        digest = trustee_digest(trustee)
        sent_trustee = there.pop(digest, None)
        original = sent_trustee.layers if sent_trustee else ()
        label = trustee_label(trustee)
        if isinstance(trustee, KeyHolder):
            if comparison.has_expired_here(trustee):
                continue
            if comparison.has_expired_there(digest):
                original = ()
            elif original and comparison.outlasts_original(trustee):
                wider.append(f"{label} (after it expires there)")
        if excess_actions(layers, original) != 0:
            (wider if digest in known else local).append(label)
        elif excess_actions(original, layers) != 0:
            narrower.append(label)
    # The remaining trustees can assume the role only at the source, so a failover locks them out.
    narrower += [
        quoted(missing.label) for missing in there.values() if missing.label != comparison.own_key
    ]
    text = f"The role {role.name} can {abilities} here, and these can assume it"
    account = comparison.account_flags
    editing = command(["role", "set", *account, "--trust", "FILE"], role.name)
    showing = command(["role", "show", *account], role.name)
    advice = f"Correct its trust policy with `{editing}`, or revoke or narrow these callers."
    if wider:
        yield more_open(f"{text} where they cannot at the source: {', '.join(wider)}. {advice}")
    if local:
        yield uncompared(f"{text}, but the source does not list them: {', '.join(local)}.")
    if narrower:
        yield stricter(
            f"These can assume the role {role.name} at the source, but are missing here or cannot: "
            f"{', '.join(narrower)}. Compare `{showing}` at both sites."
        )


def _trusts_other_account(comparison: RuleComparison, role: IdentityRecord) -> bool:
    reader = IdentityReader(comparison.rows)
    own = principal_of(role.account, comparison.rows.formation().owner_id)
    for statement in trust_policy(role).covering(ASSUME_ROLE):
        if statement.effect is Effect.DENY:
            continue
        if statement.principals is None or statement.is_not_principals:
            return True
        for name in statement.principals - own.names:
            identity = reader.identity(name)
            account = identity.account if identity else find_account(comparison.rows, name)
            if account not in (None, role.account):
                return True
    return False
