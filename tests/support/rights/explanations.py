"""Checks the answers of `sos policy explain`."""

import json

from tests.support.rights.probes import ACL_OBJECTS
from tests.support.rights.steps import Command

_ACTIONS = {
    "list": "s3:ListBucket",
    "read": "s3:GetObject",
    "write": "s3:PutObject",
    "delete": "s3:DeleteObject",
}
_QUESTIONS_MAX = 6  # of each kind


def explain(site, identity, question):
    flags = f"--account {identity.account} --context aws:SourceIp=127.0.0.1 --json"
    if identity.kind == "role":
        flags += " --role"
    result = site.command(Command(f"policy explain {identity.name} {question} {flags}"))
    return json.loads(result.stdout)


def check_explanations(observation, probes):
    """Ask about some allowed and some refused probes, and about objects with ACLs."""
    allowed = observation.allowed
    unrestored = observation.site.unrestored
    probes = [probe for probe in probes if (probe.bucket, probe.key) not in unrestored]
    pairs = [(caller, probe) for caller in observation.identities for probe in probes]
    kinds = (
        [(caller, probe) for caller, probe in pairs if probe in allowed[caller]],
        [(caller, probe) for caller, probe in pairs if probe not in allowed[caller]],
        [(caller, probe) for caller, probe in pairs if probe.key in ACL_OBJECTS],
    )
    for kind in kinds:
        for caller, probe in observation.world.random.sample(kind, min(len(kind), _QUESTIONS_MAX)):
            question = f"{_ACTIONS[probe.ability]} {probe.bucket.name}"
            question += " --context s3:prefix=" if probe.ability == "list" else "/"
            answer = explain(observation.site, caller.identity, question + probe.key)
            works = probe in allowed[caller]
            fact = f"{caller} {'can' if works else 'cannot'} {probe}"
            observation.verdict.note(f"policy explain: {'yes' if works else 'no'}")
            observation.verdict.require(
                answer["is_allowed"] is works, f"policy explain says {answer}, but {fact}"
            )
