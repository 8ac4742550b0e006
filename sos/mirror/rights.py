"""Names the users, roles and keys whose rights in a bucket differ from those at its source.

Both sides are evaluated with the bucket policy that this cluster will have, because the differences
between the two bucket policies have their own report.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from typing import Final

from sos.catalog.schema.buckets.differences import RIGHTS_NOTE, AspectDifference, Consequence
from sos.catalog.schema.buckets.protection import BucketProtection
from sos.catalog.schema.model import NOBODY, BucketSetting
from sos.catalog.schema.security.identity_tables import holder_digest
from sos.s3.access.actions import DELETE, GET, LIST, PUT
from sos.s3.access.policy.parser import parse_bucket_policy
from sos.s3.access.principal import principal_of
from sos.s3.protection.excess_rights import excess_actions
from sos.s3.protection.identity_rights import COMPARED_ACTIONS, Holder, RuleReader, holders_of
from sos.s3.protection.mirrors import MirrorProtection, failover_facts
from sos.s3.routing.operations import MIRROR_BUCKET
from sos.service.mirror.messages import HolderRights, Layers, Rule, SourceRights

_VERBS: Final = {LIST: "list", GET: "read", PUT: "write", DELETE: "delete"}
_ACTIONS_SHOWN_MAX: Final = 3
_EXPIRY_TOLERANCE_MS: Final = 86_400_000  # A key is not created at both sites at the same moment.
_OLDER_RELEASE: Final = (
    "The last round cannot tell which users and keys were revoked or narrowed at the source, "
    "because a site ran a release before 0.8.0. Upgrade it, or compare `sos user list` and "
    "`sos key list` at both sites."
)


def rights_differences(
    sides: MirrorProtection, result: BucketProtection
) -> Iterator[AspectDifference]:
    """Compare the rights under ``result`` with those in the source's newest state."""
    facts = failover_facts(sides.mirror.states[-1])
    if facts.rights is None:
        yield _note(_OLDER_RELEASE)
        return
    comparison = _Comparison(sides, result, facts.rights, facts.overlap.holders)
    for holder in holders_of(sides.rows, sides.bucket.owner):
        yield from comparison.differences(holder)
    if not facts.rights.is_complete:
        yield _note("The source has too many users, keys or rules, so only some are compared.")
    own = (result.owner_id, result.root_id)
    if others := ", ".join(name for account, name in result.accounts if account not in own):
        yield _note(f"The users and keys of other accounts are not compared: {others}.")


class _Comparison:
    def __init__(
        self,
        sides: MirrorProtection,
        result: BucketProtection,
        source: SourceRights,
        seen: tuple[bytes, ...],
    ) -> None:
        self._source = source
        self._now_ms = sides.mirror.states[-1].time_ms
        self._account = ["--account", result.owner_name] if sides.bucket.owner else []
        self._reader = RuleReader(sides.rows, sides.bucket, source.actions)
        self._originals = {holder.digest: holder for holder in source.holders}
        self._revoked = {*source.revoked, *(seen if source.is_complete else ())}
        stored = result.documents.get(BucketSetting.POLICY)
        self._policy = parse_bucket_policy(stored, result.bucket) if stored else None
        self._public = (self._reader.of_bucket(self._policy, principal_of(NOBODY, "")),)

    def differences(self, holder: Holder) -> Iterator[AspectDifference]:
        digest = holder_digest(holder.label)
        original = self._originals.get(digest)
        if not holder.is_enabled or self._is_past(holder.expires_ms):
            return
        if holder.is_root and not original and digest not in self._source.revoked:
            return
        principal = self._reader.principal(holder)
        of_bucket = self._reader.of_bucket(self._policy, principal)
        here = _joined(self._reader.layers(holder, principal), of_bucket)
        if original and not self._is_past(original.expires_ms):
            yield from self._changed(holder, here, _joined(original.layers, of_bucket))
            if _outlasts(holder, original) and self._excess(here, self._public):
                text = f"The {holder.label} stays valid here after it expires at the source."
                yield _open(f"{text} By then, run `{self._revocation(holder)}`.")
            return
        abilities = self._excess(here, self._public)
        if not abilities:
            return
        text = f"The {holder.label} can {abilities} here"
        command = self._revocation(holder)
        if original or digest in self._revoked:
            cause = "has expired" if original else "was deleted or disabled"
            yield _open(f"{text}, but {cause} at the source. Run `{command}`.")
        elif abilities != f"use {MIRROR_BUCKET}":  # Each site has such a key for the way back.
            advice = f"Unless that is intended, run `{command}`."
            yield _note(f"{text}, and the source does not list it. {advice}")

    def _changed(self, holder: Holder, here: Layers, there: Layers) -> Iterator[AspectDifference]:
        subject = f"The {holder.label}"
        if abilities := self._excess(here, there):
            text = f"{subject} can {abilities} here where it cannot at the source."
            advice = f"Run `{self._revocation(holder)}`"
            if not holder.is_root:
                advice += f", or narrow its rights {self._editing(holder)}"
            yield _open(f"{text} {advice}.")
        # Those without any access here are reported together with the missing ones.
        if all(here) and (abilities := self._excess(there, here)):
            text = f"{subject} can {abilities} at the source where it cannot here."
            advice = f"Extend its rights {self._editing(holder)}."
            yield "identities", Consequence.STRICTER, f"{text} {advice}"

    def _is_past(self, expires_ms: int) -> bool:
        return 0 < expires_ms <= self._now_ms

    def _excess(self, wider: Layers, narrower: Layers) -> str:
        """Return verbs for what only ``wider`` allows, or ""."""
        mask = excess_actions(wider, narrower)
        if mask is None:
            return "perhaps act (it has too many rules to compare)"
        found = {action for bit, action in enumerate(self._source.actions) if mask >> bit & 1}
        verbs = [verb for action, verb in _VERBS.items() if action in found]
        actions = sorted(found.intersection(COMPARED_ACTIONS))
        if verbs or not actions:
            return ", ".join(verbs)
        rest = " and more" if actions[_ACTIONS_SHOWN_MAX:] else ""
        return f"use {', '.join(actions[:_ACTIONS_SHOWN_MAX])}{rest}"

    def _revocation(self, holder: Holder) -> str:
        kind, name = holder.label.split(" ", 1)
        if holder.is_root:
            return "sos key rotate-root"
        if holder.identity is None:
            return _command(["key", "delete"], name)
        if holder.key:
            return _command(["user", "key", "disable", *self._account], holder.identity.name, name)
        return _command([kind, "disable", *self._account], name)

    def _editing(self, holder: Holder) -> str:
        kind, name = (Holder(holder.identity) if holder.identity else holder).label.split(" ", 1)
        if holder.identity is None:
            return f"with the options of `{_command(['key', 'limit'], name)}`"
        return f"(see `{_command([kind, 'show', *self._account], name)}`)"


def _command(words: list[str], *names: str) -> str:
    separator = ["--"] if any(name.startswith("-") for name in names) else []
    return shlex.join(["sos", *words, *separator, *names])


def _joined(layers: Layers, of_bucket: tuple[Rule, ...]) -> Layers:
    return (layers[0] + of_bucket, *layers[1:]) if layers else ()


def _outlasts(holder: Holder, original: HolderRights) -> bool:
    latest_ms = original.expires_ms + _EXPIRY_TOLERANCE_MS
    return original.expires_ms > 0 and not 0 < holder.expires_ms <= latest_ms


def _open(message: str) -> AspectDifference:
    return "identities", Consequence.MORE_OPEN, message


def _note(message: str) -> AspectDifference:
    return RIGHTS_NOTE, Consequence.OTHER, message
