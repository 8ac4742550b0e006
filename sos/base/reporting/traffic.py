"""The S3 traffic that a gateway counts, for its metrics and for the usage records."""

from __future__ import annotations

from operator import add, sub
from typing import Final

from msgspec import Struct

from sos.base.reporting.metrics import SECONDS_BUCKETS, Metrics

LATENCY_BUCKET_COUNT: Final = len(SECONDS_BUCKETS) + 1  # The last bucket has no upper bound.


class Traffic(Struct, frozen=True, array_like=True):
    """The requests that ended in some period. The sum over periods or nodes is exact."""

    requests: int = 0
    errors: int = 0  # Responses with a status of 500 or above.
    received_bytes: int = 0
    sent_bytes: int = 0
    latencies: tuple[int, ...] = (0,) * LATENCY_BUCKET_COUNT  # By ``SECONDS_BUCKETS``.

    def __add__(self, other: Traffic) -> Traffic:
        return Traffic(
            self.requests + other.requests,
            self.errors + other.errors,
            self.received_bytes + other.received_bytes,
            self.sent_bytes + other.sent_bytes,
            tuple(map(add, self.latencies, other.latencies)),
        )

    def __sub__(self, earlier: Traffic) -> Traffic:
        return Traffic(
            self.requests - earlier.requests,
            self.errors - earlier.errors,
            self.received_bytes - earlier.received_bytes,
            self.sent_bytes - earlier.sent_bytes,
            tuple(map(sub, self.latencies, earlier.latencies)),
        )

    def latency_ms(self, quantile: float) -> float | None:
        """Estimate a quantile of the latency, or return None if no request was timed.

        As in Prometheus, the result is interpolated within its bucket, and ends at the last bound.
        """
        rank = quantile * sum(self.latencies)
        if not rank:
            return None
        lower_s = 0.0
        for upper_s, count in zip(SECONDS_BUCKETS, self.latencies, strict=False):
            if count >= rank:
                return round(1000 * (lower_s + (upper_s - lower_s) * rank / count), 2)
            rank -= count
            lower_s = upper_s
        return 1000 * lower_s


NO_TRAFFIC: Final = Traffic()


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
