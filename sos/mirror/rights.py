"""Reports the users, roles and keys whose rights in a mirror differ from those at its source."""

from collections.abc import Iterator
from functools import cache
from typing import Final, assert_never

from sos.catalog.schema.buckets.protection import BucketProtection
from sos.catalog.schema.mirroring.mirrors import SourceState
from sos.catalog.schema.model import ROOT_ACCOUNT, AccountId, BucketSetting, account_number
from sos.catalog.schema.security.identities import IdentityRecord
from sos.catalog.schema.security.identity_tables import holder_digest
from sos.mirror.corrections import command, narrowing
from sos.mirror.role_trust import trust_differences
from sos.mirror.rule_comparison import (
    READ_PREFIX_HISTORY,
    RuleComparison,
    more_open,
    stricter,
    uncompared,
    uncompared_kms,
)
from sos.mirror.sign_ons import sign_on_differences
from sos.s3.access.buckets.acl import AUTHENTICATED_USERS, grants_of
from sos.s3.access.policy.model import Effect
from sos.s3.access.policy.references import number_in, references
from sos.s3.access.reports.holders import (
    IdentityHolder,
    KeyHolder,
    SignOnHolder,
    all_holders,
    holders_of,
)
from sos.s3.protection.identity_rights import has_all_actions, kms_digests
from sos.s3.protection.mirrors import MirrorProtection, failover_facts
from sos.s3.protection.named_policy import NamedPolicy
from sos.service.mirror.messages import Layers
from sos.shared.differences import AspectDifference

# Each correction takes several comparisons, which run on Raft's event loop.
_CORRECTIONS_MAX: Final = 50
_OLDER_STATE: Final = (
    "The last round cannot tell which users and keys were revoked or narrowed at the source, "
    "because a site ran a release before 0.9.0. Compare `sos user list` and `sos key list` at both "
    "sites."
)
_REPEAT_GRANT: Final = (
    "A grant from before feature level 21 lacks that right. To add it, repeat "
    "`sos user add-access` {site}, or the same command of the group or role."
)


def rights_differences(
    sides: MirrorProtection, result: BucketProtection, state: SourceState
) -> Iterator[AspectDifference]:
    """Compare the rights under ``result`` with those in a state of the source."""
    rights = failover_facts(state).rights
    if rights is None or not has_all_actions(rights):
        yield uncompared(_OLDER_STATE)
        return
    comparison = RuleComparison(sides, result, state, rights)
    holders = sorted(holders_of(sides.rows, sides.bucket.owner), key=lambda holder: holder.label)
    identities = []
    keys = []
    groups = []
    for holder in holders:
        match holder:
            case IdentityHolder():
                identities.append(holder)
            case KeyHolder():
                keys.append(holder)
            case SignOnHolder():
                groups.append(holder)
            case _:
                assert_never(holder)
    namesakes = _Namesakes(comparison)
    for identity in identities:
        yield from namesakes.differences(identity)
    for key in keys:  # Keys come after users, because a user's correction can also cover its keys.
        yield from namesakes.differences(key)
    if namesakes.with_other_kms_denies:
        yield uncompared_kms(", ".join(namesakes.with_other_kms_denies))
    yield from trust_differences(comparison, holders)
    yield from sign_on_differences(comparison, groups)
    if not rights.is_complete:
        yield uncompared("The source has too many users, keys or rules, so only some are compared.")
    if others := ", ".join(dict.fromkeys(_other_accounts(comparison, result))):
        yield uncompared(
            f"The users and keys of other accounts are not compared: {others}. Any that the source "
            "has revoked or narrowed may keep their access here, so compare them at both sites."
        )


def _other_accounts(comparison: RuleComparison, result: BucketProtection) -> Iterator[str]:
    """Yield the accounts other than the owner that the bucket's policy or ACL admits."""
    policy = NamedPolicy(result)
    acl = result.documents.get(BucketSetting.ACL, b"").decode()
    grantees = {grant.grantee for grant in grants_of(acl)}
    numbers = set(map(number_in, grantees)).union(
        policy.number(reference)
        for reference in references(policy.rows)
        if reference.is_grant and not reference.is_in_deny
    )
    for account, name in result.accounts:
        if account != result.owner_id and number_in(account) in numbers:
            yield name
    for account in sorted(_accounts_admitted_by_wildcard(comparison)):
        record = comparison.rows.account(account_number(account)) if account else None
        yield record.name if record else str(ROOT_ACCOUNT)
    if AUTHENTICATED_USERS in grantees:  # Unlike a grant to everyone, this needs a valid key.
        yield "every account, which the ACL admits"


def _accounts_admitted_by_wildcard(comparison: RuleComparison) -> set[AccountId]:
    """Return the other accounts in which a grant to everyone gives a holder more than the public.

    Such a grant names no account, but a condition such as ``aws:PrincipalType`` requires a key.
    """
    policy = comparison.policy
    if policy is None or not any(
        statement.effect is Effect.ALLOW
        and (statement.principals is None or statement.is_not_principals)
        for statement in policy.statements
    ):
        return set()
    abilities = cache(comparison.abilities)  # Most holders get the same rules.
    return {
        holder.account
        for holder in all_holders(comparison.rows)
        if holder.account != comparison.bucket.owner and holder.is_enabled
        if abilities(comparison.of_outsider(comparison.reader.principal(holder)))
    }


class _Namesakes:
    """Compares users, roles and keys with those of the same name at the source."""

    def __init__(self, comparison: RuleComparison) -> None:
        self.with_other_kms_denies: list[str] = []  # Labels.
        self._comparison = comparison
        self._searches = 0
        # The records after their corrections, by unique id.
        self._corrected: dict[str, IdentityRecord] = {}

    def differences(self, holder: IdentityHolder | KeyHolder) -> Iterator[AspectDifference]:
        """Yield the differences of one holder, except those in ``with_other_kms_denies``."""
        comparison = self._comparison
        digest = holder_digest(holder.label)
        original = comparison.originals.get(digest)
        if not holder.is_enabled or comparison.has_expired_here(holder):
            return
        is_revoked = digest in comparison.rights.revoked
        if _is_root(holder) and not original and not is_revoked:
            return
        here = comparison.here(holder)
        if original and not comparison.has_expired_there(digest):
            yield from self._changed(holder, here, comparison.there(holder, original.layers))
            if kms_digests(here) != kms_digests(original.layers) and comparison.abilities(here):
                self.with_other_kms_denies.append(holder.label)
            if comparison.outlasts_original(holder) and comparison.abilities(here):
                text = f"The {holder.label} stays valid here after it expires at the source."
                yield more_open(f"{text} By then, run `{self._revocation_command(holder)}`.")
            return
        abilities = comparison.abilities(here)
        if not abilities:
            return
        text = f"The {holder.label} can {abilities} here"
        revocation = self._revocation_command(holder)
        if (
            original
            or is_revoked
            or (comparison.rights.is_complete and digest in comparison.former)
        ):
            cause = "has expired" if original else "was deleted or disabled"
            yield more_open(f"{text}, but {cause} at the source. Run `{revocation}`.")
        elif comparison.can_only_mirror(here):
            return  # Each site has its own key for a failback.
        elif not comparison.rights.is_complete:
            cause = "the source's list is too long to show what it can do there"
            yield uncompared(f"{text}, and {cause}. Compare its rights at both sites.")
        else:
            advice = f"Unless that is intended, run `{revocation}`."
            yield uncompared(f"{text}, and the source does not list it. {advice}")

    def _changed(
        self, holder: IdentityHolder | KeyHolder, here: Layers, there: Layers
    ) -> Iterator[AspectDifference]:
        subject = f"The {holder.label}"
        if abilities := self._comparison.only_here(here, there):
            text = f"{subject} can {abilities} here where it cannot at the source."
            if abilities == READ_PREFIX_HISTORY:
                advice = _REPEAT_GRANT.format(site="at the source")
                yield more_open(f"{text} {advice} Else narrow its rights {self._editing(holder)}.")
            else:
                yield more_open(f"{text} {self._narrowing_advice(holder, there)}")
        # ``sos.mirror.protection`` reports the holders without any access here, together with the
        # missing ones.
        has_rules = all(any(rule.actions for rule in layer) for layer in here)
        if has_rules and (abilities := self._comparison.only_there(here, there)):
            text = f"{subject} can {abilities} at the source where it cannot here."
            if abilities == READ_PREFIX_HISTORY:
                text += f" {_REPEAT_GRANT.format(site='here')}"
            yield stricter(f"{text} Extend its rights {self._editing(holder)}.")

    def _narrowing_advice(self, holder: IdentityHolder | KeyHolder, there: Layers) -> str:
        """Return advice that removes only the excess rights, or else revokes the holder.

        The correction of a user is remembered, so that its keys can refer to it.
        """
        comparison = self._comparison
        if isinstance(holder, KeyHolder):
            user = self._corrected.get(holder.key.user)
            if user and not comparison.only_here(
                comparison.here(KeyHolder(holder.key, user)), there
            ):
                return f"The correction of its user {user.name} also covers this key."
        elif self._searches < _CORRECTIONS_MAX:
            self._searches += 1
            if correction := narrowing(comparison, holder.identity, there):
                self._corrected[holder.identity.unique_id] = correction.result
                steps = " ".join(f"Run `{step}`." for step in correction.commands)
                if correction.lost:
                    steps += f" That also takes away its right to {correction.lost} where both"
                    steps += " sites allow it, so grant that again."
                return steps if correction.is_local else f"{steps} That can affect other buckets."
        advice = f"Run `{self._revocation_command(holder)}`"
        if not _is_root(holder):
            advice += f", or narrow its rights {self._editing(holder)}"
        return f"{advice}."

    def _revocation_command(self, holder: IdentityHolder | KeyHolder) -> str:
        """Return the command that disables, deletes or rotates ``holder``."""
        account = self._comparison.account_flags
        if isinstance(holder, IdentityHolder):
            kind = holder.identity.kind.name.lower()
            return command([kind, "disable", *account], holder.identity.name)
        if holder.key.root:
            return "sos key rotate-root"
        if holder.user is None:
            return command(["key", "delete"], holder.key.access_key)
        return command(
            ["user", "key", "disable", *account], holder.user.name, holder.key.access_key
        )

    def _editing(self, holder: IdentityHolder | KeyHolder) -> str:
        if isinstance(holder, IdentityHolder):
            identity = holder.identity
        elif holder.user:
            identity = holder.user
        else:
            return f"with the options of `{command(['key', 'limit'], holder.key.access_key)}`"
        words = [identity.kind.name.lower(), "show", *self._comparison.account_flags]
        return f"(see `{command(words, identity.name)}`)"


def _is_root(holder: IdentityHolder | KeyHolder) -> bool:
    return isinstance(holder, KeyHolder) and holder.key.root
