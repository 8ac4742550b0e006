"""Compares the rights of people who sign in through an OIDC issuer, at a mirror and its source.

A person gets the policies of all groups in the token's claim. The comparison does not have to try
each combination of groups. If a person can do more here, then either one of the groups can do more
by itself, or one of them has a Deny that only the source applies.
"""

from collections.abc import Iterator, Sequence
from copy import replace

from sos.catalog.rules.security.identity_reader import IdentityReader
from sos.catalog.schema.model import AccountId
from sos.catalog.schema.security.identities import ProviderRecord
from sos.catalog.schema.security.identity_tables import issuer_digest
from sos.mirror.client import quoted
from sos.mirror.corrections import command
from sos.mirror.rule_comparison import (
    NO_SESSIONS,
    RuleComparison,
    more_open,
    stricter,
    uncompared,
    uncompared_kms,
)
from sos.s3.access.policy.builtin import BUILTIN_POLICIES
from sos.s3.access.policy.model import Effect
from sos.s3.access.principals.stored_principals import managed_policies
from sos.s3.access.reports.holders import SignOnHolder, sign_on_label
from sos.s3.access.reports.sign_on_groups import EVERYONE
from sos.s3.protection.identity_rights import kms_digests, make_rule
from sos.s3.protection.session_rights import may_sign_in
from sos.service.mirror.messages import Layers, SignOnRights
from sos.shared.differences import AspectDifference


def sign_on_differences(
    comparison: RuleComparison, holders: Sequence[SignOnHolder]
) -> Iterator[AspectDifference]:
    by_issuer: dict[str, list[SignOnHolder]] = {}
    for holder in holders:
        if holder.is_enabled:
            by_issuer.setdefault(holder.provider.name, []).append(holder)
    sessions = comparison.sessions
    sent = {sign_on.issuer: sign_on for sign_on in sessions.sign_ons} if sessions else {}
    for name, groups in by_issuer.items():
        yield from _Issuer(comparison, groups, sent.pop(name, None)).differences()
    for sign_on in sent.values():
        if any(
            comparison.only_there(comparison.public, (group.rules,)) for group in sign_on.groups
        ):
            yield stricter(
                f"People who sign in through {quoted(sign_on.issuer)} have access at the source, "
                "but not here. Compare `sos issuer list` at both sites."
            )
    if sessions and not sessions.has_all_groups:
        yield uncompared("The source has too many sign-on groups, so only some are compared.")


class _Issuer:
    """Compares the groups of one issuer that has sign-in enabled here.

    ``sent`` is None if the source lists no group of this issuer.
    """

    def __init__(
        self, comparison: RuleComparison, holders: list[SignOnHolder], sent: SignOnRights | None
    ) -> None:
        self._comparison = comparison
        self._provider = holders[0].provider
        self._sent = sent
        self._originals = {group.group: group for group in sent.groups} if sent else {}
        names = {holder.group for holder in holders}.union(self._originals)
        self._here = {name: self._layers(self._provider, name) for name in sorted(names)}

    def differences(self) -> Iterator[AspectDifference]:
        comparison = self._comparison
        provider = self._provider
        sessions = comparison.sessions
        assert provider.sign_in is not None
        if self._sent and self._sent.policy_claim == provider.sign_in.policy_claim:
            yield from self._group_differences()
            return
        allows = tuple(
            rule for (rules,) in self._here.values() for rule in rules if not rule.is_deny
        )
        if not (abilities := comparison.abilities((tuple(sorted(set(allows))),))):
            if self._sent:
                yield from self._group_differences()
            return
        names = (_shown(name) for name, here in self._here.items() if comparison.abilities(here))
        text = f"People who sign in through {provider.url} can {abilities} here"
        text += f" (as {', '.join(names)})"
        disabling = command(["issuer", "disable-sign-in"], provider.url)
        digest = issuer_digest(provider.name)
        if sessions is None:
            advice = "Compare `sos issuer show` at both sites."
            yield uncompared(
                f"{NO_SESSIONS}, so it is unknown who can sign in there. {text}. {advice}"
            )
        elif self._sent:
            claim = provider.sign_in.policy_claim
            theirs = quoted(self._sent.policy_claim)
            text += f" by the claim {claim!r}, but the source reads {theirs!r}."
            yield more_open(f"{text} Run `{disabling}`, or enable it with the source's claim.")
        elif digest in sessions.issuers:
            yield from self._group_differences()
        elif digest in comparison.former:
            yield more_open(f"{text}, but the issuer was deleted at the source. Run `{disabling}`.")
        else:
            advice = f"Unless that is intended, run `{disabling}`."
            yield uncompared(f"{text}, and the source does not list the issuer. {advice}")

    def _group_differences(self) -> Iterator[AspectDifference]:
        comparison = self._comparison
        assert comparison.sessions is not None
        for group, here in self._here.items():
            if group not in self._originals and not comparison.sessions.has_all_groups:
                continue
            there = self._there(group)
            is_like_everyone = (here, there) == (self._here.get(EVERYONE), self._there(EVERYONE))
            if group != EVERYONE and is_like_everyone:
                continue
            label = quoted(sign_on_label(self._provider.name, group))
            subject = label[0].upper() + label[1:] if group == EVERYONE else f"The {label}"
            if abilities := comparison.only_here(here, there):
                text = f"{subject} can {abilities} here where it cannot at the source."
                yield more_open(f"{text} {self._advice(group)}")
            elif abilities := self._lifted_denies(group):
                text = f"{subject} has a Deny only at the source. Through another group, a member"
                yield more_open(f"{text} can {abilities} here. {self._advice(group)}")
            if abilities := comparison.only_there(here, there):
                text = f"{subject} can {abilities} at the source where it cannot here."
                yield stricter(f"{text} Compare `{self._show_command()}` at both sites.")
            # A group's Deny also limits what a member gets through another group.
            if kms_digests(here) != kms_digests(there) and self._has_access():
                yield uncompared_kms(label)

    def _has_access(self) -> bool:
        return any(map(self._comparison.abilities, self._here.values()))

    def _layers(self, provider: ProviderRecord, group: str) -> Layers:
        """Return the local rights of ``group``, or anonymous rights if it cannot sign in."""
        holder = SignOnHolder(provider, group)
        can_sign_in = may_sign_in(holder.principal(self._comparison.rows))
        return self._comparison.here(holder) if can_sign_in else self._comparison.public

    def _there(self, group: str) -> Layers:
        original = self._originals.get(group) or self._originals.get(EVERYONE)
        if original is None:
            return self._comparison.public
        return self._comparison.there(SignOnHolder(self._provider, group), (original.rules,))

    def _lifted_denies(self, group: str, here: Layers | None = None) -> str:
        """Return verbs for what ``group`` denies only at the source, and another group allows."""
        (rules,) = here or self._here[group]
        denies = tuple(rule for rule in self._there(group)[0] if rule.is_deny)
        if set(denies) <= set(rules):
            return ""
        allows = {
            rule
            for (group_rules,) in self._here.values()
            for rule in group_rules
            if not rule.is_deny
        }
        everything = make_rule((1 << len(self._comparison.rights.actions)) - 1, ["*"])
        return self._comparison.only_here(
            (tuple(sorted({*rules, *allows})),), ((everything, *denies),)
        )

    def _advice(self, group: str) -> str:
        """Suggest the first change that leaves the group no more rights than at the source."""
        there = self._there(group)
        for provider, commands in self._changes(group):
            if group != EVERYONE:  # The excess rights of everyone are reported separately.
                provider = self._unmap_everyone_if_excessive(provider)
            here = self._layers(provider, group)
            if not (self._comparison.only_here(here, there) or self._lifted_denies(group, here)):
                return " ".join(f"Run `{step}`." for step in commands)
        return f"Change its policies (see `{self._show_command()}`)."

    def _unmap_everyone_if_excessive(self, provider: ProviderRecord) -> ProviderRecord:
        here = self._here.get(EVERYONE)
        if here and self._comparison.only_here(here, self._there(EVERYONE)):
            return _mapped(provider, EVERYONE, ())
        return provider

    def _changes(self, group: str) -> Iterator[tuple[ProviderRecord, list[str]]]:
        """Yield candidate changes, each as the resulting record and the commands that produce it.

        The first candidate copies the source's mapping of the group.
        """
        provider = self._provider
        reader = IdentityReader(self._comparison.rows)
        selection = "--everyone" if group == EVERYONE else f"--group={group}"
        current = dict(provider.grants).get(group, ())
        changes = []
        names = self._originals[group].mapped_policies if group in self._originals else ()
        policy_ids = tuple(filter(None, (_policy_id(reader, name) for name in names)))
        if (
            names
            and len(policy_ids) == len(names)
            and set(policy_ids) != set(current)
            and group.isprintable()
        ):
            words = ["issuer", "map", selection, *(f"--policy={name}" for name in names)]
            changes.append((_mapped(provider, group, policy_ids), [command(words, provider.url)]))
        statements = (
            statement
            for policy in managed_policies(reader, current)
            for statement in policy.statements
        )
        if not current:
            changes.append((provider, []))
        # Unmapping a policy with a Deny could widen the group's rights.
        elif all(statement.effect is Effect.ALLOW for statement in statements):
            unmapping = command(["issuer", "unmap", selection], provider.url)
            changes.append((_mapped(provider, group, ()), [unmapping]))
        for changed, commands in changes:
            if commands:
                yield changed, commands
            if provider.matches_policy_names:
                unmatching = command(["issuer", "set", "--no-match-policy-names"], provider.url)
                yield replace(changed, matches_policy_names=False), [*commands, unmatching]

    def _show_command(self) -> str:
        return command(["issuer", "show"], self._provider.url)


def _shown(group: str) -> str:
    return "everyone" if group == EVERYONE else f"group {quoted(group)}"


def _policy_id(reader: IdentityReader, name: str) -> str | None:
    policy = reader.policy_named(AccountId(""), name)
    if policy:
        return policy.unique_id
    return name if name in BUILTIN_POLICIES else None


def _mapped(provider: ProviderRecord, group: str, policy_ids: tuple[str, ...]) -> ProviderRecord:
    grants = dict(provider.grants) | {group: policy_ids}
    return replace(
        provider, grants=tuple(mapping for mapping in sorted(grants.items()) if mapping[1])
    )
