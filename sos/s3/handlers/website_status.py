"""``GET /bucket?website&x-status``: a site's address on this node, and why it is not public."""

import json
from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

from sos.base.names.kms_key import KmsKey
from sos.catalog.rules.history.reads import bucket_at
from sos.catalog.rules.history.website_pin import document_key, pinned_snapshot, website_of
from sos.catalog.schema.buckets.website import Website
from sos.catalog.schema.model import BucketRecord, EncryptionMode, ObjectRecord
from sos.catalog.schema.security.condition_keys import context_of_client
from sos.catalog.store.reading.views import View
from sos.s3.access.actions import GET, LIST, Permission
from sos.s3.access.buckets.rules_cache import read_rules
from sos.s3.access.history.past_objects import later_states, without_old_acl
from sos.s3.access.kms import label_in, serves_anonymous_clients
from sos.s3.access.permissions import BucketRules, decide_s3, may_list_key
from sos.s3.access.policy.context import CONNECTION_KEYS, context_of_object
from sos.s3.auth.caller import ANONYMOUS_CALLER
from sos.s3.errors import NoSuchWebsiteConfiguration
from sos.s3.exchange import Exchange, Response
from sos.s3.handlers.website_setting import may_only_deploy
from sos.s3.settings import S3Settings
from sos.s3.website.unmatched_rules import unmatched_rules


class _Problem(NamedTuple):
    code: str
    message: str
    command: tuple[str, ...] = ()  # The arguments of the `sos` command that solves it.
    blocks_front_page: bool = True

    def because(self, cause: str) -> _Problem:
        return self._replace(message=f"{cause}, and {self.message}")


_NO_LISTENER: Final = _Problem(
    "no_listener", "this node serves no websites: start the nodes with --website HOST:PORT"
)
_UNDISCLOSED: Final = _Problem(
    "undisclosed", "seeing the reason needs s3:GetBucketPolicy, and s3:ListBucket for all keys"
)


async def website_status(exchange: Exchange, name: str, settings: S3Settings) -> Response:
    """Evaluate the site for an anonymous visitor who has the caller's IP address."""

    def query(view: View) -> list[_Problem]:
        bucket = view.bucket(name)
        if bucket is None or (site := website_of(view, bucket)) is None:
            raise NoSuchWebsiteConfiguration(name)
        access = exchange.authorization
        rules = read_rules(view, bucket)
        context = {
            key: text for key, text in access.context_for(rules).items() if key in CONNECTION_KEYS
        }
        context |= context_of_client(exchange.client.address, settings.scheme)
        problems = _problems(view, bucket, site, rules, context, settings.kms_key)
        found = list(dict.fromkeys(problems))
        may_list = access.allows(LIST) and not exchange.caller.key.prefixes
        if not (may_list and access.allows("s3:getbucketpolicy")):
            found = [_UNDISCLOSED] if any(problem.blocks_front_page for problem in found) else []
        return found + [
            _Problem("unmatched_rule", message, blocks_front_page=False)
            for message in unmatched_rules(site, rules)
        ]

    problems = await exchange.session.read(query)
    url = None
    if settings.website_port:
        host = ".".join((name, *settings.website_domains[:1]))
        url = f"{settings.scheme}://{host}:{settings.website_port}/"
    else:
        problems.insert(0, _NO_LISTENER)
    status = {
        "is_public": not any(problem.blocks_front_page for problem in problems),
        "url": url,
        "may_only_deploy": may_only_deploy(exchange),
        "problems": [problem._asdict() for problem in problems],
    }
    return Response(
        headers=[("Content-Type", "application/json")], body=json.dumps(status).encode()
    )


def _problems(
    view: View,
    bucket: BucketRecord,
    site: Website,
    rules: BucketRules,
    context: Mapping[str, str],
    kms_key: KmsKey,
) -> Iterator[_Problem]:
    snapshot = pinned_snapshot(view, bucket, site.pin) if site.pin else None
    if site.pin and not snapshot:
        message = f"the snapshot {site.pin.name} is missing: pin another, or serve the live objects"
        yield _Problem("missing_snapshot", message, ("bucket", "website", bucket.name, "--live"))
        return
    if site.redirects_everything:
        return

    shown = bucket_at(bucket, snapshot.number) if snapshot else bucket
    visitor = ANONYMOUS_CALLER.principal

    def find(key: str) -> ObjectRecord | None:
        record = view.visible_object(shown, key)
        return None if record is None or record.is_marker else record

    index = site.index_suffix
    fallback = document_key(view, shown, site.fallback_key)
    front = index if find(index) else fallback or index
    place = f"the snapshot {snapshot.name}" if snapshot else "the bucket"
    remedy = "upload it, then create and pin a new snapshot" if snapshot else "upload it"
    denied = set()
    for key in filter(None, (front, index, fallback, document_key(view, shown, site.error_key))):
        if (record := find(key)) is None:
            message = f"{place} has no {key!r}: {remedy}"
            yield _Problem("missing_page", message, blocks_front_page=key == front)
        elif record.encryption and record.encryption.mode is EncryptionMode.SSE_C:
            message = f"visitors lack the SSE-C key of {key!r}: {remedy}, without SSE-C"
            yield _Problem("customer_key", message, blocks_front_page=key == front)
        elif label_in(record.encryption) and not serves_anonymous_clients(view, kms_key):
            message = f"visitors may not read the aws:kms object {key!r}: {remedy}, with AES256"
            yield _Problem("kms_key", message, blocks_front_page=key == front)
        states = [without_old_acl(visitor, rules, record) if snapshot and record else record]
        if snapshot:
            states += later_states(view, visitor, rules, shown, key)
        for state in states:
            if (problem := _denial(rules, key, state, context)) and problem.code not in denied:
                denied.add(problem.code)
                if record and state is states[0] and not _denial(rules, key, record, context):
                    problem = problem.because("object ACLs grant nothing on a pinned site")
                yield problem._replace(blocks_front_page=key in (front, index))
    if fallback and not denied:
        yield from _fallback_problems(rules, fallback, context)


def _fallback_problems(
    rules: BucketRules, fallback_key: str, context: Mapping[str, str]
) -> Iterator[_Problem]:
    """Report if a visitor would get a 403 instead of the fallback document.

    The fallback replaces only a 404. A missing key has no ACL or tag that could grant access, so
    the policy must cover it.
    """
    route = fallback_key[: fallback_key.rfind("/") + 1] + "any-route"
    problem = _denial(rules, route, None, context)
    if problem and not may_list_key(ANONYMOUS_CALLER.principal, rules, route, context):
        cause = "the fallback replaces only keys that the policy makes public"
        yield problem.because(cause)._replace(blocks_front_page=False)


def _denial(
    rules: BucketRules, key: str, record: ObjectRecord | None, context: Mapping[str, str]
) -> _Problem | None:
    context = {**context, **context_of_object(record.tags if record else ())}
    permission = Permission(GET, rules.name, key)
    decision = decide_s3(ANONYMOUS_CALLER.principal, rules, permission, context, record)
    if decision.is_allowed:
        return None
    start = f"visitors may not read {key!r}"
    if decision.is_explicit_deny:
        return _Problem("denied", f"{start}: {decision.reason}; change it with PutBucketPolicy")
    if rules.has_acls and record and record.owner:
        return _Problem("foreign_object", f"{start}: upload it as the bucket's owner")
    if rules.is_policy_restricted:
        remedy = "turn off RestrictPublicBuckets with PutPublicAccessBlock"
        return _Problem("blocked", f"the public access block suspends the policy: {remedy}")
    lifts = "lift the block on public policies and " if rules.block.block_policy else ""
    message = f"{start}; to {lifts}publish all objects, also on the S3 port"
    return _Problem("no_permission", message, ("bucket", "public", rules.name))
