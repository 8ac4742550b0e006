"""Describes every declared setting of a bucket in words."""

from collections.abc import Callable, Iterator
from copy import replace
from itertools import compress
from typing import Final

from msgspec import Struct

from sos.admin.bucket_text import describe_actions, describe_scope, settings_in
from sos.admin.operations.buckets import BucketRow, SettingRow
from sos.base.text.durations import format_duration
from sos.catalog.rules.buckets.encryption_default import blocks_customer_keys
from sos.catalog.rules.buckets.lifecycle import must_wait
from sos.catalog.rules.feed.webhooks import webhook_names
from sos.catalog.rules.history.website_pin import pinned_snapshot
from sos.catalog.schema.buckets.bucket_aspects import SETTINGS, Aspect
from sos.catalog.schema.buckets.lifecycle import unpack_rules
from sos.catalog.schema.buckets.object_lock import unpack_retention
from sos.catalog.schema.buckets.website import unpack_website
from sos.catalog.schema.feed.notifications import unpack_notifications
from sos.catalog.schema.model import BucketRecord, BucketSetting
from sos.catalog.schema.tables import SCHEDULES
from sos.catalog.store.reading.views import View
from sos.s3.access.administration import Login, bucket_denial
from sos.s3.access.buckets.acl import grants_of
from sos.s3.access.buckets.bucket_settings import BLOCK_FLAGS
from sos.s3.access.buckets.rules_cache import read_rules
from sos.s3.access.permissions import BucketRules
from sos.s3.access.policy.model import Effect
from sos.s3.documents.cors import unpack_cors
from sos.s3.documents.tagging import unpack_tags
from sos.s3.protection.comparison import unconfirmed_names
from sos.s3.protection.description import describe
from sos.s3.protection.lapsed_denies import lapsed_denies
from sos.s3.routing.declaration import KeyScope
from sos.s3.routing.registry import DECLARATIONS
from sos.s3.settings import S3Settings

_LINES_MAX: Final = 50  # of one setting


class _Source(Struct, frozen=True):
    view: View
    bucket: BucketRecord
    rules: BucketRules
    stored: bytes
    s3: S3Settings


def _expiry(source: _Source) -> Iterator[str]:
    if must_wait(source.view, source.bucket.name):
        yield "paused: these rules delete nothing at present"
    for rule in unpack_rules(source.stored):
        yield f"{rule.name}: for {describe_scope(rule)}, deletes {describe_actions(rule)}"


def _website(source: _Source) -> Iterator[str]:
    site = unpack_website(source.stored)
    if not source.s3.website_port:
        yield "not served: this node runs without --website HOST:PORT"
    if site.pin and not pinned_snapshot(source.view, source.bucket, site.pin):
        yield f"off, because the pinned snapshot {site.pin.name} is missing"
    elif site.redirect_all:
        yield f"redirects every request to {site.redirect_all.host}"
    else:
        yield f"pinned to the snapshot {site.pin.name}" if site.pin else "uses the live objects"
    parts = {
        "index": site.index_suffix,
        "error page": site.error_key,
        "fallback": site.fallback_key,
        "routing rules": len(site.rules),
    }
    yield from (f"{label}: {part}" for label, part in parts.items() if part)


def _object_lock(source: _Source) -> Iterator[str]:
    if (retention := unpack_retention(source.stored)) is None:
        yield "on"
    else:
        period = f"{retention.days}d" if retention.days else f"{retention.years}y"
        yield f"on, by default for {period} in {retention.mode.name.lower()} mode"


def _cors(source: _Source) -> Iterator[str]:
    if source.stored:
        for rule in unpack_cors(source.stored):
            yield f"{', '.join(rule.methods)} from {', '.join(rule.origins)}"
    elif origins := source.s3.default_cors_origins:
        allowed = "every origin" if "*" in origins else ", ".join(origins)
        yield f"every method from {allowed}, as MinIO mode allows in a bucket without rules"


def _events(source: _Source) -> Iterator[str]:
    for rule in unpack_notifications(source.stored):
        keys = f" of {rule.prefix}*{rule.suffix}" if rule.prefix or rule.suffix else ""
        state = "" if rule.webhook in webhook_names(source.view) else ", which does not exist"
        yield f"{', '.join(rule.event_types)}{keys} to the webhook {rule.webhook}{state}"


def _tags(source: _Source) -> Iterator[str]:
    return (f"{key}={text}" for key, text in unpack_tags(source.stored))


def _policy(source: _Source) -> Iterator[str]:
    if policy := source.rules.policy:
        denies = sum(statement.effect is Effect.DENY for statement in policy.statements)
        yield f"statements: {len(policy.statements) - denies} Allow, {denies} Deny"
        if source.rules.is_policy_restricted:
            yield "RestrictPublicBuckets suspends its Allows outside the bucket's account"
        if names := unconfirmed_names(describe(source.view, source.bucket)):
            yield f"its grants to these names match nobody: {', '.join(names)}"
        for deny in lapsed_denies(source.view, source.bucket):
            yield f"it {deny.what}; {deny.do}"


def _block(source: _Source) -> Iterator[str]:
    if any(source.rules.block):
        yield ", ".join(compress(BLOCK_FLAGS, source.rules.block))


def _ownership(source: _Source) -> Iterator[str]:
    yield source.rules.ownership.value


def _acl(source: _Source) -> Iterator[str]:
    rules = source.rules
    if not rules.has_acls:
        yield "disabled"
        return
    yield rules.acl if grants_of(rules.acl) else "no grants on the bucket itself"
    if rules.block.ignore_acls:
        yield "IgnorePublicAcls voids the public grants of the bucket and of its objects"
    else:
        yield "an object's own ACL can make it public"


# The label and the description of each document. The bucket's row has the other settings.
_DOCUMENTS: Final[dict[BucketSetting, tuple[str, Callable[[_Source], Iterator[str]]]]] = {
    BucketSetting.OBJECT_LOCK: ("object lock", _object_lock),
    BucketSetting.LIFECYCLE: ("expiry", _expiry),
    BucketSetting.WEBSITE: ("website", _website),
    BucketSetting.CORS: ("CORS", _cors),
    BucketSetting.NOTIFICATION: ("events", _events),
    BucketSetting.TAGGING: ("tags", _tags),
    BucketSetting.POLICY: ("policy", _policy),
    BucketSetting.PUBLIC_ACCESS_BLOCK: ("public block", _block),
    BucketSetting.OWNERSHIP: ("ownership", _ownership),
    BucketSetting.ACL: ("ACL", _acl),
}


def describe_settings(
    view: View, bucket: BucketRecord, row: BucketRow, login: Login | None, s3: S3Settings
) -> list[SettingRow]:
    """Describe the settings in effect. A mirror keeps some of its source's until its promotion."""
    rules = read_rules(view, bucket)
    found = {setting.name: setting for setting in settings_in(row)}
    if schedule := view.get(SCHEDULES, bucket.name):
        text = f"takes one every {format_duration(schedule.every_s)}, and keeps {schedule.keep}"
        found["history"] = replace(found["history"], lines=(*found["history"].lines, text))
    if blocks_customer_keys(view, bucket):
        default = found["encryption"]
        found["encryption"] = replace(default, lines=(*default.lines, "refuses SSE-C"))
    for setting, aspect in SETTINGS.items():
        stored = view.setting(bucket.bucket_id, setting)
        if aspect.name in found and (stored is None or setting not in _DOCUMENTS):
            continue
        label, describe_document = _DOCUMENTS[setting]
        lines = []
        if login is not None and _is_denied(login, rules, aspect):
            lines = ["not shown: a policy denies you reading it"]
        elif stored is not None or aspect.controls_access or setting is BucketSetting.CORS:
            # The access settings and CORS have defaults.
            lines = list(describe_document(_Source(view, bucket, rules, stored or b"", s3)))
        if surplus := lines[_LINES_MAX:]:
            lines[_LINES_MAX:] = [f"and {len(surplus):,} more"]
        found[aspect.name] = SettingRow(aspect.name, label, tuple(lines or ["none"]))
    return sorted(found.values(), key=lambda setting: setting.label.lower())


def _is_denied(login: Login, rules: BucketRules, aspect: Aspect) -> bool:
    """Whether a Deny covers the S3 operation that reads the setting."""
    return any(
        bucket_denial(login.caller, login.bucket_context, rules, action)
        for declaration in DECLARATIONS
        if (declaration.method, declaration.selector) == ("GET", aspect.selector)
        and declaration.key_scope is not KeyScope.OBJECT
        for action in declaration.actions
    )
