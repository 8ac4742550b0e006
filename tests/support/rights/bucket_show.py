"""Checks who has access according to `sos bucket show`."""

from tests.support.rights import claims
from tests.support.rights.callers import ANONYMOUS
from tests.support.rights.probes import ACL_OBJECTS, can_grant

_EVERYONE = ("everyone", "")
_ALL_PEOPLE = ("sign-on group", "")  # What the issuer gives to every person.


class BucketShow:
    """The report on one bucket. Create it before the probes delete the objects."""

    def __init__(self, site, bucket):
        self._bucket = bucket
        line = f"bucket show {bucket.name}"
        self._rows = [((row["kind"], row["name"]), row["may"]) for row in site.json(line)["access"]]
        [self._access] = (row for row in site.text(line).splitlines() if row.startswith("access "))

    def check(self, observation):
        verdict = observation.verdict
        probes = [probe for probe in observation.probes if probe.bucket == self._bucket]
        for caller in observation.allowed:
            own, others = self._names(caller)
            title = f"bucket show ({' | '.join(self._mays(own, *others))})"
            reports = [claims.in_row(may) for may in self._mays(own, *others, _EVERYONE)]
            observation.require_complete(title, caller, probes, reports)
            is_narrowed = caller.identity and not caller.has_all_rights_of_identity
            # A key without a user has its own row, which must go when the key does.
            if not (others or is_narrowed) and (caller in observation.valid or not caller.identity):
                report = claims.in_row("; ".join(self._mays(own)))
                observation.require_true(title, caller, self._bucket, report)
        for caller in observation.identities:
            if caller.account == self._bucket.account and can_grant(
                observation.connections[caller]
            ):
                verdict.note("a user can grant rights")
                may = "".join(self._mays(self._names(caller)[0]))
                fault = f"bucket show ({may}) omits that {caller} can obtain any right"
                verdict.require("administer" in may, fault)
        public = sorted(observation.allowed[ANONYMOUS].intersection(probes), key=str)
        if public:
            verdict.note("only an object is public", all(p.key in ACL_OBJECTS for p in public))
            fault = f"bucket show says {self._access!r}, but everyone can {public[0]}"
            verdict.require("public" in self._access, fault)

    def _mays(self, *names):
        return [may for name, may in self._rows if name in names]

    def _names(self, caller):
        """Return the caller's own row, and the rows that can add to it."""
        if caller.identity:
            return (caller.identity.kind, caller.identity.name), []
        if caller.key:
            return ("key", caller.key.access_key), []
        if not caller.groups:
            return _EVERYONE, []
        own, *others = (("sign-on group", group) for group in caller.groups)
        if others or not self._mays(own):
            others.append(_ALL_PEOPLE)
        if caller.is_old_session:
            others += [("earlier sign-in", group) for group in (*caller.groups, "")]
        return own, others
