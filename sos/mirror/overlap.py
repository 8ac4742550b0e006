"""Tracks which identities and Denies both sites of a mirror have had.

The source describes only its present state. Each new state therefore carries forward the
``Overlap`` of the previous one. It distinguishes what the source has deleted from what only this
site ever had.
"""

from copy import replace

from sos.catalog.rules.security.identity_reader import IdentityReader
from sos.catalog.schema.buckets.protection import BucketProtection
from sos.catalog.schema.mirroring.mirrors import MirrorRecord, SourceState
from sos.catalog.schema.security.identity_tables import holder_digest, issuer_digest
from sos.catalog.store.reading.row_reader import RowReader
from sos.s3.access.reports.holders import holders_of
from sos.s3.protection.mirrors import (
    MirrorProtection,
    description_of,
    failover_facts,
    session_rights_of,
)
from sos.s3.protection.shared_denies import denies_of, shared_denies
from sos.service.ingest.messages import encode
from sos.service.mirror.messages import Overlap


def with_overlap(view: RowReader, mirror: MirrorRecord, state: SourceState) -> SourceState:
    """Return a newly described ``state`` with this cluster's ``Overlap``."""
    description = description_of(state)
    bucket = view.bucket(mirror.bucket)
    if description is None or bucket is None:
        return state
    facts = failover_facts(state)
    earlier = failover_facts(mirror.states[-1]).overlap if mirror.states else Overlap()
    seen = set(earlier.holders).union(*map(_holders_in, (*mirror.states, state)))
    local = {holder_digest(holder.label) for holder in holders_of(view, bucket.owner)}
    local.update(issuer_digest(provider.name) for provider in IdentityReader(view).providers())
    sides = MirrorProtection(view, bucket, replace(mirror, base=state, round=None))
    # After a failover, the source may have Denies that it took from this bucket. They count as
    # shared only in the first round of an adoption. A Deny that is put on the mirror later is this
    # site's own decision, even if the source once had it.
    inherited = facts.inherited_denies if mirror.adopted_snapshot and not mirror.states else ()

    def shared(protection: BucketProtection, known: tuple[bytes, ...]) -> tuple[bytes, ...]:
        remembered = denies_of(protection) & {*known, *inherited}
        return tuple(sorted(remembered | shared_denies(protection, sides.sources[0])))

    overlap = Overlap(
        holders=tuple(sorted(seen.intersection(local))),
        own_denies=shared(sides.own, earlier.own_denies),
        former_denies=shared(sides.set_aside, earlier.former_denies),
    )
    protection = BucketProtection.unpack(description.protection)
    protection = replace(protection, failover=encode(replace(facts, overlap=overlap)))
    return state.with_description(encode(replace(description, protection=protection.pack())))


def _holders_in(state: SourceState) -> set[bytes]:
    """Return the digests of all holders and issuers that ``state`` mentions, even revoked ones."""
    if rights := failover_facts(state).rights:
        sessions = session_rights_of(state)
        issuers = sessions.issuers if sessions else ()
        return {*rights.revoked, *(holder.digest for holder in rights.holders), *issuers}
    description = description_of(state)
    return set(map(holder_digest, description.users or ())) if description else set()
