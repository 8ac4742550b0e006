"""Formats the results of `set-access`, `add-access`, `remove-access` and `create --access`."""

from collections.abc import Iterator

from sos.admin.client import decode
from sos.admin.console_messages import Rights
from sos.admin.messages import JsonObject
from sos.cli.identity.client import names, policy_lines
from sos.cli.rights import rights_text
from sos.cli.text import columns
from sos.shared.iam_results import ALL_BUCKETS, AccessChange, BucketGrant


def change_lines(change: AccessChange, rights: JsonObject | None) -> list[str]:
    """Say what changed, and what the identity may do now through all policies."""
    lines = columns(_facts(change, rights))
    if change.replaced_document is not None:
        lines += ["", "This replaced a policy that was edited by hand, with any Deny in it:"]
        lines += policy_lines(change.replaced_document)
    return lines


def _facts(change: AccessChange, rights: JsonObject | None) -> Iterator[tuple[str, str]]:
    kept = [grant for grant in change.grants if grant not in change.added]
    for label, grants in (("took away", change.removed), ("added", change.added), ("kept", kept)):
        for grant in grants:
            yield label, _grant_text(grant)
    yield "may now", rights_text(rights)
    if rights is not None:
        yield "policies", names(decode(rights, Rights).policies)


def added_text(change: AccessChange) -> str:
    return ", ".join(map(_grant_text, change.added))


def remaining_text(rights: JsonObject) -> str:
    return f"{rights_text(rights)} (policies: {names(decode(rights, Rights).policies)})"


def _grant_text(grant: BucketGrant) -> str:
    place = f"{grant.bucket}/{grant.prefix}*" if grant.prefix else grant.bucket
    return f"{grant.access} in {'all buckets' if place == ALL_BUCKETS else place}"
