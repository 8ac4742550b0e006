"""The findings about webhook delivery."""

from collections.abc import Iterator
from typing import Final

from sos.base.text.durations import approximate_duration
from sos.status.doctor.findings import Finding, Severity
from sos.status.doctor.runbooks import Runbook
from sos.status.status_types import ClusterStatus, WebhookStatus
from sos.status.terms import Terms

_LAG_S_MAX: Final = 300  # The threshold of the alert SosWebhookBehind.
_GAP_SHOWN_S: Final = 86_400  # The alert SosWebhookMissedEvents fires for as long.


def check_queue_libraries(status: ClusterStatus) -> Iterator[Finding]:
    """Name each voter that could not send to a registered queue as the leader."""
    terms = Terms(status.drives)
    for member in status.members:
        missing = member.brokers_without_library or ()
        names = [webhook.name for webhook in status.webhooks if webhook.broker in missing]
        if member.voter and names:
            yield Finding(
                severity=Severity.NOTE,
                runbook=Runbook.QUEUE_LIBRARY_MISSING,
                what=f"{terms.name(member.name)} started without the extra sos-s3[queues]: while "
                f"it leads, the events for {', '.join(names)} wait",
                do="install sos-s3[queues] where it runs, and restart it",
            )


def check_webhooks(webhooks: list[WebhookStatus]) -> Iterator[Finding]:
    """Report webhooks that are not registered, fail, lag or have recently missed events.

    These are only notes, because none of them makes it unsafe to restart a node.
    """
    for webhook in webhooks:
        behind = f"webhook {webhook.name} is {approximate_duration(webhook.lag_s)} behind"
        if webhook.buckets and not webhook.is_registered:
            yield Finding(
                severity=Severity.NOTE,
                runbook=Runbook.WEBHOOK_BEHIND,
                what=f"a bucket sends events to webhook {webhook.name}, which is not registered",
                do=f"run `sos webhook create {webhook.name} URL`, or change the bucket's "
                "notification configuration",
            )
        elif webhook.last_error is not None:
            yield Finding(
                severity=Severity.NOTE,
                runbook=Runbook.WEBHOOK_BEHIND,
                what=f"{behind}, and delivery fails: {webhook.last_error}",
                do="repair the receiver; delivery then resumes by itself, in order",
            )
        elif webhook.lag_s > _LAG_S_MAX:
            yield Finding(
                severity=Severity.NOTE,
                runbook=Runbook.WEBHOOK_BEHIND,
                what=behind,
                do="if the lag keeps growing, make the receiver answer before it does its work",
            )
        if webhook.last_gap_age_s is not None and webhook.last_gap_age_s < _GAP_SHOWN_S:
            yield Finding(
                severity=Severity.NOTE,
                runbook=Runbook.WEBHOOK_GAP,
                what=f"webhook {webhook.name} missed events that were dropped before delivery",
                do="compare the receiver's state with a listing of the bucket, which "
                "`webhook.gap` in the leader's log names",
            )
