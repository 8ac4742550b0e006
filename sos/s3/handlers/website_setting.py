"""Changes a bucket's website configuration.

AWS's clients cannot state the extensions, so a PUT keeps those that its document omits.
"""

from copy import replace
from typing import Final

from sos.base.errors import NotAllowed
from sos.base.names.admin_actions import DEPLOY_WEBSITE
from sos.catalog.schema.buckets.website import DeployWebsite, SetWebsite
from sos.catalog.schema.results import Done, Rejection
from sos.s3.access.actions import GET
from sos.s3.access.history.bucket_snapshots import PUT_WEBSITE, check_bucket_action
from sos.s3.access.history.past_objects import PastKeys, check_past
from sos.s3.access.permissions import BucketRules
from sos.s3.access.policy.model import Effect
from sos.s3.access.principals.principal import Principal
from sos.s3.documents.website import ROOT, parse_website
from sos.s3.errors import SnapshotInUse
from sos.s3.exchange import Exchange
from sos.s3.handlers.common import rejected
from sos.s3.protocol.xml import child_texts, parse_document
from sos.s3.routing.operations import READ_SNAPSHOT

# A pin decides which objects the public reads, including deleted ones.
_PIN_ACTIONS: Final = (READ_SNAPSHOT, "s3:putbucketpolicy")
_TEMPORARY: Final = "A mirror or a running task can delete this snapshot. Pin another one."


async def put_website(exchange: Exchange, bucket: str, data: bytes) -> None:
    """Store the document. Raises: S3Error, NotAllowed."""
    stated = child_texts(parse_document(data, ROOT))
    command = SetWebsite(
        access_key=exchange.access_key,
        bucket=bucket,
        website=parse_website(data),
        keeps_pin="Snapshot" not in stated,
        keeps_fallback="FallbackDocument" not in stated,
        is_snapshot_missing=stated.get("SnapshotMissing") == "true",
    )
    exchange.audit.note_arguments(
        snapshot=stated.get("Snapshot"), unpins=stated.get("Snapshot") == ""
    )
    await _propose(exchange, command)


async def delete_website(exchange: Exchange, bucket: str) -> None:
    """Remove the website. Only a caller who may unpin it can remove a pinned one."""
    command = SetWebsite(access_key=exchange.access_key, bucket=bucket, website=None)
    try:
        await _propose(exchange, replace(command, keeps_pin=True))
    except SnapshotInUse:
        await _propose(exchange, command)


async def deploy_website(exchange: Exchange, bucket: str, snapshot: str) -> None:
    """Switch a public website to ``snapshot``. Raises: S3Error, NotAllowed."""

    def check_is_public(_: Principal, rules: BucketRules) -> None:
        if not _admits_visitors(rules):
            raise NotAllowed(rejected(Rejection.WEBSITE_IS_OFF, exchange, bucket))

    exchange.authorization.require(check_is_public)
    command = DeployWebsite(access_key=exchange.access_key, bucket=bucket, snapshot=snapshot)
    await _commit(exchange, command)


def may_only_deploy(exchange: Exchange) -> bool:
    """Whether the caller can switch the site with DeployWebsite, but not with PutBucketWebsite."""
    allows = exchange.authorization.allows
    return allows(DEPLOY_WEBSITE) and not all(map(allows, (PUT_WEBSITE, *_PIN_ACTIONS)))


def _admits_visitors(rules: BucketRules) -> bool:
    """Whether the policy lets everyone read some objects.

    Conditions are not evaluated, because the caller may be outside the visitors' network.
    """
    policy = rules.policy
    if policy is None or rules.is_policy_restricted:
        return False
    return any(
        statement.effect is Effect.ALLOW and statement.principals is None and statement.covers(GET)
        for statement in policy.statements
    )


async def _propose(exchange: Exchange, command: SetWebsite) -> None:
    access = exchange.authorization

    def check_pin_rights(principal: Principal, rules: BucketRules) -> None:
        for action in _PIN_ACTIONS:
            check_bucket_action(action, principal, rules, access.context_for(rules))
        check_past(principal, rules, PastKeys("", is_prefix=True), access.context_for(rules))

    if not command.keeps_pin:
        access.require(check_pin_rights)
    await _commit(exchange, command)


async def _commit(exchange: Exchange, command: SetWebsite | DeployWebsite) -> None:
    result = await exchange.session.propose(command)
    if result is Rejection.SNAPSHOT_IN_USE:
        raise SnapshotInUse(message=_TEMPORARY)
    if not isinstance(result, Done):
        raise rejected(result, exchange, command.bucket)
