"""Stops a fork that someone could read although the source refuses them."""

from copy import replace

from sos.catalog.schema.model import AccountId
from sos.catalog.store.reading.views import View
from sos.s3.access.buckets.rules_cache import read_rules, rules_in
from sos.s3.access.principals.principal import principal_of
from sos.s3.auth.caller import Caller
from sos.s3.errors import DeniedReaders
from sos.s3.protection.denied_readers import PlannedCopy, find_denied_readers
from sos.s3.routing.operations import ForkBucket
from sos.service.catalog_access.session import CatalogSession


def may_see_details(caller: Caller, owner: AccountId) -> bool:
    """Whether the caller may learn the settings and the identities of the account ``owner``."""
    return caller.account == owner and not (caller.is_restricted or caller.key.buckets)


async def check_fork_readers(session: CatalogSession, caller: Caller, fork: ForkBucket) -> None:
    """Raises: DeniedReaders. A missing source or an existing target is left to apply."""

    def plan(view: View) -> PlannedCopy | None:
        source = view.bucket(fork.bucket)
        if source is None or view.bucket(fork.target) is not None:
            return None
        private = replace(
            rules_in(lambda _: None, fork.target, None),
            owner=caller.account,
            owner_number=principal_of(caller.account, view.formation().owner_id).number,
            drops_leading_slash=source.drops_leading_slash,
        )
        is_of_snapshot = fork.snapshot is not None
        return PlannedCopy(
            source=read_rules(view, source),
            copy=private,
            is_of_snapshot=is_of_snapshot,
            has_older_tags=is_of_snapshot,
        )

    planned = await session.read(plan)
    if planned is None or not (readers := await find_denied_readers(session, planned)):
        return
    who = "Some users or keys of your account"
    if may_see_details(caller, planned.source.owner):
        who = ", ".join(readers)
    raise DeniedReaders(
        message=f"No fork was made: {who} could read in {fork.target} what {fork.bucket} refuses "
        f"them. Change their rights, or accept this with allow-denied-readers=true."
    )
