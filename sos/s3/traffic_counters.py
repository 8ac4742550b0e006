"""Counts a gateway's S3 requests, for both its metrics and the usage records."""

from __future__ import annotations

from typing import Final

from sos.base.reporting.metrics import Metrics
from sos.base.reporting.traffic import NO_TRAFFIC, Traffic


class TrafficCounters:
    """The metrics of one gateway's S3 requests."""

    def __init__(self, metrics: Metrics) -> None:
        self.requests: Final = metrics.counter(
            "sos_s3_requests", "S3 requests that were answered", "operation", "status"
        )
        self.seconds: Final = metrics.histogram(
            "sos_s3_request_seconds", "Time from request head to end of response", "operation"
        )
        self.received_bytes: Final = metrics.counter(
            "sos_s3_received_bytes", "Bytes in the bodies of S3 requests that have ended"
        )
        self.sent_bytes: Final = metrics.counter(
            "sos_s3_sent_bytes", "Bytes in the bodies of S3 responses that have ended"
        )
        self._taken = NO_TRAFFIC

    def take_increase(self) -> Traffic:
        """Return the traffic since the last call."""
        if self.requests.total() == self._taken.requests:
            return NO_TRAFFIC
        total = Traffic(
            requests=int(self.requests.total()),
            errors=int(self.requests.total(lambda labels: labels[1].startswith("5"))),
            received_bytes=int(self.received_bytes.total()),
            sent_bytes=int(self.sent_bytes.total()),
            latencies=self.seconds.bucket_totals(),
        )
        increase = total - self._taken
        self._taken = total
        return increase
