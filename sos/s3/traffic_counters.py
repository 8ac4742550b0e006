"""Counts a gateway's S3 requests, for both its metrics and the usage records."""

from typing import Final

from sos.base.reporting.metrics import Metrics
from sos.base.reporting.traffic import NO_TRAFFIC, Traffic
from sos.s3.request_log import RequestRecord

_NOTHING: Final = (0, 0)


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
            "sos_s3_received_bytes", "Bytes in the bodies of S3 requests"
        )
        self.sent_bytes: Final = metrics.counter(
            "sos_s3_sent_bytes", "Bytes in the bodies of S3 responses"
        )
        # For each request that is followed, the received and sent bytes that are already counted.
        self._counted: dict[RequestRecord, tuple[int, int]] = {}
        self._taken = NO_TRAFFIC

    def follow(self, record: RequestRecord) -> None:
        """Count the bytes of a long transfer as they move. The caller must call ``end``."""
        self._counted.setdefault(record, _NOTHING)

    def end(self, record: RequestRecord) -> None:
        """Count the remaining bytes of any request."""
        self._count_bytes(record, self._counted.pop(record, _NOTHING))

    def _count_bytes(self, record: RequestRecord, counted: tuple[int, int]) -> tuple[int, int]:
        """Count the bytes beyond ``counted``, and return the request's totals."""
        if record.is_probe:
            return counted
        received_bytes = record.body.received_bytes
        if received_bytes > counted[0]:
            self.received_bytes.add(received_bytes - counted[0])
        sent_bytes = record.sent_bytes
        if sent_bytes > counted[1]:
            self.sent_bytes.add(sent_bytes - counted[1])
        return received_bytes, sent_bytes

    def take_increase(self) -> Traffic:
        """Return the traffic since the last call."""
        if not self._counted and self.requests.total() == self._taken.requests:
            return NO_TRAFFIC
        for record, counted in self._counted.items():
            self._counted[record] = self._count_bytes(record, counted)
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
