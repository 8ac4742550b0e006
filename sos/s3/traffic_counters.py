"""Counts a gateway's S3 requests, for both its metrics and the usage records."""

from typing import Final

from sos.base.reporting.metrics import Metrics
from sos.base.reporting.traffic import NO_TRAFFIC, Traffic
from sos.s3.http.connection import Connection
from sos.s3.http.request_body import RequestBody
from sos.s3.request_log import RequestRecord


class Transfer:
    """The bodies of one request and its response, and how much of each has been counted."""

    __slots__ = (
        "_connection",
        "body",
        "received_counted_bytes",
        "record",
        "sent_counted_bytes",
        "sent_from",
    )

    def __init__(self, record: RequestRecord, body: RequestBody, connection: Connection) -> None:
        self.record = record
        self.body = body
        self._connection = connection
        self.sent_from: int | None = None  # The offset of the response's body in the connection.
        self.received_counted_bytes = 0
        self.sent_counted_bytes = 0

    @property
    def sent_bytes(self) -> int:
        return 0 if self.sent_from is None else self._connection.written_bytes - self.sent_from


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
        self._transfers: set[Transfer] = set()
        self._taken = NO_TRAFFIC

    def begin(self, transfer: Transfer) -> None:
        """Count the bytes of ``transfer`` as they move and not only when it ends."""
        self._transfers.add(transfer)

    def end(self, transfer: Transfer) -> None:
        self._transfers.remove(transfer)
        self._count_bytes(transfer)

    def _count_bytes(self, transfer: Transfer) -> None:
        if transfer.record.is_probe:
            return
        received_bytes = transfer.body.received_bytes
        self.received_bytes.add(received_bytes - transfer.received_counted_bytes)
        transfer.received_counted_bytes = received_bytes
        sent_bytes = transfer.sent_bytes
        self.sent_bytes.add(sent_bytes - transfer.sent_counted_bytes)
        transfer.sent_counted_bytes = sent_bytes

    def take_increase(self) -> Traffic:
        """Return the traffic since the last call."""
        if not self._transfers and self.requests.total() == self._taken.requests:
            return NO_TRAFFIC
        for transfer in self._transfers:
            self._count_bytes(transfer)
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
