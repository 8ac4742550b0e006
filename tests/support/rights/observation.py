"""What the callers of one site can really do, and the comparison of a report with that."""

from copy import replace

from tests.support.rights.callers import ANONYMOUS
from tests.support.rights.claims import Claim
from tests.support.rights.probes import ABILITIES, ACL_OBJECTS, observe, probes_of
from tests.support.rights.verdict import Verdict
from tests.support.rights.worlds import FOREIGN_OBJECT


class Observation:
    """``allowed`` has the successful probes of each caller. ``valid`` callers can sign requests."""

    def __init__(self, site, world, connections):
        self.site = site
        self.world = world
        self.connections = connections
        self.verdict = Verdict()
        self.probes = []
        self.allowed = {caller: set() for caller in connections}
        self.valid = [caller for caller, found in connections.items() if found and found.is_valid()]

    def probe(self, abilities):
        """Send the requests for ``abilities``, and return their probes."""
        probes = probes_of(self.site, self.world.buckets, abilities)
        for caller, allowed in observe(self.site, self.connections, probes).items():
            self.allowed[caller] |= allowed
        self.probes += probes
        return probes

    @property
    def identities(self):
        """The valid callers that have all rights of a user or role."""
        return [caller for caller in self.valid if caller.has_all_rights_of_identity]

    def require_complete(self, title, caller, probes, reports):
        """Require that one of ``reports`` has each of ``probes`` that succeeds for ``caller``."""
        for probe in sorted(self.allowed[caller].intersection(probes), key=str):
            keys = self._spellings(probe)
            if not any(report.about(probe.ability, key) for report in reports for key in keys):
                self.verdict.faults.append(f"{title} omits that {caller} can {probe}")
                return

    def require_true(self, title, caller, bucket, report):
        """Require that what ``report`` allows works, on objects that have no ACL of their own."""
        allowed = self.allowed[caller]
        in_bucket = [probe for probe in self.probes if probe.bucket == bucket]
        for ability in ABILITIES:
            probes = [probe for probe in in_bucket if probe.ability == ability]
            claims = {probe: report.about(ability, probe.key) for probe in probes}
            promised = [probe for probe in probes if claims[probe] is Claim.YES]
            refused = [p for p in promised if p not in allowed and p.key not in ACL_OBJECTS]
            if refused:
                self.verdict.faults.append(f"{title} is wrong: {caller} cannot {refused[0]}")
            # "Partly" promises nothing where a pattern, a condition or an object's ACL decides.
            has_acls = any(probe.key in ACL_OBJECTS for probe in probes)
            if self.world.is_plain and not has_acls and Claim.PARTLY in claims.values():
                fault = f"{title} is wrong: {caller} can {ability} nothing in {bucket.name}"
                self.verdict.require(allowed.intersection(probes), fault)
            for claim in set(claims.values()):
                self.verdict.note(f"{title.partition(' (')[0]}: {claim.name.lower()}")

    def _spellings(self, probe):
        """Return the names of the probe's object: in some buckets, /a is also a."""
        if self.site.drops_leading_slash(probe.bucket):
            return {probe.key, probe.key.removeprefix("/")}
        return {probe.key}

    def note_features(self):
        """Count the features of the world that had an effect on a request."""
        note = self.verdict.note
        for caller, allowed in self.allowed.items():
            note("a key or session is refused", caller.key and caller not in self.valid)
            for probe in allowed:
                note("anonymous access", caller == ANONYMOUS)
                note("a person has access", caller.groups)
                note("a limited key has access", caller.key and caller.key.is_limited)
                is_foreign = caller.account != probe.bucket.account
                note("access across accounts", is_foreign and probe not in self.allowed[ANONYMOUS])
                note("an object of another account", probe.key == FOREIGN_OBJECT)
                note("a dropped leading slash", len(self._spellings(probe)) > 1)
                note("a kept leading slash", self._spellings(probe) == {"/a/x.txt"})
            if caller.is_old_session and caller.groups:
                renewed = self.allowed[replace(caller, is_old_session=False)]
                note("an old sign-in can do more than a new one", allowed - renewed)
