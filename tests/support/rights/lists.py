"""Checks the lists of rights: `key list`, `user` and `role` with `list` and `show`, and "may now".

As the manual says, they omit the ACLs of objects, and name public buckets only in a note.
"""

import json
import re

from tests.support.rights import claims
from tests.support.rights.callers import ANONYMOUS
from tests.support.rights.probes import ACL_OBJECTS
from tests.support.rights.steps import ROOT, TEAM

_PUBLIC_NOTE = re.compile(r"Everyone may also [a-z ]+ in: (.+?)(?:\. |$)", re.MULTILINE)


def change_access(site, world):
    """Make the world's last change, and return what the identity "may now" do."""
    identity = world.random.choice([*world.users, *world.roles])
    command = identity.command("add-access", f"{world.policies.access_flags()} --json")
    if world.chance(0.3):
        command = identity.command("remove-access", f"--bucket {world.buckets[0].name} --json")
    result = site.command(command)
    site.log.append(f"refused: {command}" if result.exit_code else str(command))
    return {} if result.exit_code else {identity: json.loads(result.stdout)["Rights"]}


def public_in_note(printed):
    """Return the buckets that the note below a list calls public."""
    return [name for names in _PUBLIC_NOTE.findall(printed) for name in names.split(", ")]


def check_lists(observation, may_now):
    site = observation.site
    noted = public_in_note(site.text("key list"))
    public = {
        probe
        for probe in observation.allowed[ANONYMOUS]
        if probe.bucket.name in noted and probe.ability in ("list", "read")
    }
    covered = [p for p in observation.probes if p not in public and p.key not in ACL_OBJECTS]
    for title, caller, rights in _reports(observation, may_now):
        title = f"{title} ({'; '.join(rights['lines'])})"
        for bucket in observation.world.buckets:
            report = claims.in_lines(rights["lines"], bucket, caller.account)
            probes = [probe for probe in covered if probe.bucket == bucket]
            observation.require_complete(title, caller, probes, [report])
            observation.require_true(title, caller, bucket, report)


def _reports(observation, may_now):
    site = observation.site
    of_keys = {row["access_key"]: row["rights"] for row in site.json("key list")}
    for caller, connection in observation.connections.items():
        if caller.key and connection:
            yield "key list", caller, of_keys.get(caller.key.access_key, {"lines": []})
    listed = {
        (kind, row[f"{kind.title()}Name"]): row["Rights"]
        for kind in ("user", "role")
        for account in (ROOT, TEAM)
        for row in site.json(f"{kind} list --account {account}")
    }
    for caller in observation.identities:
        identity = caller.identity
        yield f"{identity.kind} list", caller, listed[identity.kind, identity.name]
        yield f"{identity.kind} show", caller, site.json(identity.command("show").line)["Rights"]
        if identity in may_now:
            yield "may now", caller, may_now[identity]
