"""Compares a failover's dry run with what callers can do at the source and after the promotion."""

import json
import re
from copy import replace

from sos.shared.differences import ProtectionDifference
from tests.support.rights.callers import ANONYMOUS, new_connections, old_sessions
from tests.support.rights.changes import changes
from tests.support.rights.probes import WRITES, observe, probes_of
from tests.support.rights.site import ACCOUNT_KEYS, credentials_of
from tests.support.rights.steps import ROOT, Command
from tests.support.rights.verdict import Verdict

_OTHER_ACCOUNTS = "other accounts are not compared: "
_OF_OTHER_ACCOUNTS = re.compile("other accounts(, which)? are not compared")
_BUCKET_ASPECTS = ("policy", "acl", "public_access_block", "ownership", "leading_slash")


def check_failover(source, target, world):
    """Build ``world`` at both sites, change it at the source, and promote the first bucket."""
    bucket = world.buckets[0]
    source.apply(step for step in world.steps if step.bucket in (None, bucket))
    target.apply(step for step in world.steps if step.bucket is None)
    _follow(source, target, bucket)
    there = old_sessions(source, world)
    here = old_sessions(target, world)
    steps = changes(world, 0 if world.seed % 4 == 3 else world.random.choice((1, 3, 6)))
    is_paused = world.chance(0.4)
    if is_paused:
        source.log.append(target.text(f"mirror pause {bucket.name}").strip())
    source.log.append("# Only the source gets the following changes.")
    source.apply(steps)
    there |= new_connections(source, world)
    here |= new_connections(target, world)
    promotion = f"mirror promote {bucket.name} --allow-namesakes"
    dry_run = target.command(Command(f"{promotion} --dry-run --strict --json"))
    target.text(f"{promotion} --yes")
    probes = probes_of(source, [bucket])
    before = observe(source, there, probes)
    after = observe(target, here, probes)
    [row] = json.loads(dry_run.stdout)
    differences = row["protection_differences"]
    source.log.append(f"# The dry run exits with {dry_run.exit_code}, and says:")
    source.log += [
        f"{item['consequence']} {item['aspect']}: {item['message']}" for item in differences
    ]

    verdict = Verdict()
    unrestored = source.unrestored | target.unrestored
    unequal = {p for p in probes if p.ability in WRITES and (p.bucket, p.key) in unrestored}
    before, after = (
        {caller: side[caller] - unequal for caller in side} for side in (before, after)
    )
    gains = _gains(before, after)
    opened = [item for item in differences if item["consequence"] == "more_open"]
    for caller, gained in gains.items():
        example = f"{caller} can {min(map(str, gained))} only after the promotion"
        verdict.require(dry_run.exit_code == 1, f"--strict passes, but {example}")
        if caller.account not in ("", bucket.account) and _is_uncompared(differences, caller):
            verdict.note("another account can do more")
            continue
        verdict.require(
            any(_names(item, caller) for item in opened), f"nothing says that {example}"
        )
        verdict.note(f"{_kind_of(caller)} can do more")
        verdict.note("a paused mirror is more open", is_paused)
    if not steps:
        _check_equal_sites(verdict, dry_run.exit_code, differences)
        for caller, allowed in before.items():
            lost = sorted(map(str, allowed - after[caller]))
            verdict.require(not lost or differences, f"nothing says that {caller} loses {lost}")
    verdict.note("the source drops leading slashes", source.drops_leading_slash(bucket))
    verdict.note("a bucket of another account", bucket.account != ROOT)
    return verdict


def _check_equal_sites(verdict, exit_code, differences):
    """Equal sites pass `--strict`, unless another account has access, which no site can compare."""
    found = map(ProtectionDifference.from_json, differences)
    failing = [item.message for item in found if not item.is_usual_for_mirror]
    unexplained = [message for message in failing if not _OF_OTHER_ACCOUNTS.search(message)]
    verdict.require(not unexplained, f"the sites are equal, but: {unexplained}")
    verdict.require(exit_code == (1 if failing else 0), f"--strict exits with {exit_code}")
    verdict.note("equal sites")
    verdict.note("equal sites pass", not failing)


def _follow(source, target, bucket):
    key = credentials_of(ACCOUNT_KEYS[bucket.account])
    line = f"mirror create {bucket.name} --from {source.node.endpoint}"
    line += f" --access-key {key.access_key} --secret-key-file -"
    if bucket.account != ROOT:
        target.text(f"bucket create {bucket.name} --account {bucket.account}")
        line += " --adopt"
    target.apply([Command(line, key.secret_key, is_required=True)])
    target.text(f"mirror wait {bucket.name} --timeout 60s")


def _gains(before, after):
    """Return what each caller can do only after the promotion.

    A caller could also have sent an unsigned request to the source, or have signed in again.
    """
    gains = {}
    for caller, allowed in after.items():
        renewed = replace(caller, is_old_session=False)
        if gained := allowed - before[caller] - before[renewed] - before[ANONYMOUS]:
            gains[caller] = gained
    return gains


def _names(difference, caller):
    """Whether a difference names ``caller``, or a setting of the bucket, which concerns all."""
    if difference["aspect"] in _BUCKET_ASPECTS:
        return True
    labels = [f"group {group}" for group in caller.groups]
    if caller.groups:
        labels += ["everyone", "people who sign in"]
    if caller.identity:
        labels.append(f"{caller.identity.kind} {caller.identity.name}")
    if caller.key:
        labels.append(f"key {caller.key.access_key}")
    message = difference["message"].replace("'", "")
    return any(re.search(rf"\b{label}\b", message, re.IGNORECASE) for label in labels)


def _is_uncompared(differences, caller):
    """Whether the report says that it cannot know the rights of the caller's account.

    A source reveals only the identities of the bucket's owner.
    """
    rests = (item["message"].partition(_OTHER_ACCOUNTS)[2] for item in differences)
    notes = (rest.partition(". ")[0] for rest in rests)
    return any(caller.account in names or "every account" in names for names in notes)


def _kind_of(caller):
    if caller.is_old_session:
        return "an old session"
    if caller.identity:
        return f"a {caller.identity.kind}"
    return "a key" if caller.key else "a person" if caller.groups else "everyone"
