"""Selects the event rules of a MinIO bucket that the receiving store can serve."""

from collections.abc import Collection
from typing import Final

from sos.catalog.schema.feed.minio_rules import never_fires
from sos.catalog.schema.feed.notifications import NotificationRule
from sos.catalog.schema.feed.webhooks import minio_target_of_arn, minio_webhook_name
from sos.config.minio_settings import ADDRESS_KEYS, Target
from sos.s3.documents.listener_records import MINIO_TYPES
from sos.s3.documents.notification import parse_notification
from sos.s3.errors import S3Error
from sos.shared import xml_text
from sos.tools.movers.importer.report import BucketReport, Kind
from sos.tools.transfer.s3_replies import Reply, S3ClientError, XmlElement

_ROOT: Final = "NotificationConfiguration"
_REMOVAL: Final = "remove the rule in MinIO with `mc event rm` and the flags that added it"


def carried_rules(
    document: Reply, webhooks: Collection[str], level: int, report: BucketReport
) -> tuple[NotificationRule, ...]:
    """Return the rules for ``webhooks`` that work at ``level``, and report each other rule."""
    try:
        elements = document.xml(_ROOT).findall("*")
    except S3ClientError:
        report.problem(Kind.SETTING, "its event rules are damaged: once SOS serves, add them again")
        return ()
    rules = []
    for element in elements:
        arn = element.findtext("Queue") or ""
        try:
            _check_target(arn, webhooks)
            rule, silent_types = _parse_rule(element)
            _check_level(rule, level)
        except ValueError as error:
            report.problem(Kind.SETTING, f"the event rule for {arn!r} is not carried over: {error}")
            continue
        rules.append(rule)
        if silent_types:
            report.note(f"the event rule for {arn!r} works, but SOS never sends {silent_types}")
    return tuple(dict.fromkeys(rules))


def _check_target(arn: str, webhooks: Collection[str]) -> None:
    """Raises: ValueError, with the remedy."""
    target = minio_target_of_arn(arn)
    if target is None:
        raise ValueError(
            "SOS sends events only to webhooks, Kafka, NATS and AMQP, with plain names;"
            f" {_REMOVAL}, and add one for a webhook that {_variables('NAME', 'webhook')} declare"
        )
    if minio_webhook_name(*target) not in webhooks:
        raise ValueError(f"its target is not declared; set {_variables(*target)}, or {_REMOVAL}")


def _check_level(rule: NotificationRule, level: int) -> None:
    """Raises: ValueError, with the remedy."""
    if rule.content_level() > level:
        raise ValueError(
            f"it selects Post without Put, which needs feature level {rule.content_level()}; once"
            " SOS serves, run `sos cluster raise-level`, and add the rule again"
        )


def _variables(target_id: str, kind: str) -> str:
    target = Target(f"notify_{kind}", target_id)
    address = target.variable(ADDRESS_KEYS[kind])
    if kind == "webhook":
        return f"MINIO_{target.variable('enable')}=on and MINIO_{address}=URL"
    return f"MINIO_{target.variable('enable')}=on, MINIO_{address} and its other variables"


def _parse_rule(element: XmlElement) -> tuple[NotificationRule, str]:
    """Return the rule, and the names of its event types that never occur. Raises: ValueError."""
    events = element.findall("Event")
    silent = [event for event in events if never_fires(event.text or "")]
    names = ", ".join(repr(event.text) for event in silent)
    if len(silent) == len(events):
        raise ValueError(f"SOS never sends its events ({names}); {_REMOVAL}")
    # The types that SOS accepts stay, so that `mc event add --ignore-existing` finds the rule.
    for event in silent:
        if not MINIO_TYPES.fullmatch(event.text or ""):
            element.remove(event)
    try:
        (rule,) = parse_notification(xml_text.document(_ROOT, _render(element)), minio_compat=True)
    except S3Error as error:
        raise ValueError(f"{error.message} Change or {_REMOVAL}") from error
    return rule, names


def _render(element: XmlElement) -> str:
    name = str(element.tag)
    if children := element.findall("*"):
        return f"<{name}>{''.join(map(_render, children))}</{name}>"
    return xml_text.element(name, element.text or "")
