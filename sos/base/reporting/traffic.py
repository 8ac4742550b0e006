"""The S3 traffic of some period, as the usage records keep it. Pure."""

from operator import add, sub
from typing import Final

from msgspec import Struct

# From a read barrier on loopback (0.2 ms) to the commit deadline (10 s). The usage records store
# counts by these bounds, so a change needs a new version of their file.
SECONDS_BUCKETS: Final = (
    0.0005,
    0.001,
    0.002,
    0.005,
    0.01,
    0.02,
    0.05,
    0.1,
    0.2,
    0.5,
    1.0,
    2.5,
    5.0,
    10.0,
)
LATENCY_BUCKET_COUNT: Final = len(SECONDS_BUCKETS) + 1  # The last bucket has no upper bound.


class Traffic(Struct, frozen=True, array_like=True):
    """The requests that ended, and the bytes that moved, in some period. Sums are exact."""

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
            tuple(map(add, self.latencies, other.latencies, strict=False)),
        )

    def __sub__(self, earlier: Traffic) -> Traffic:
        return Traffic(
            self.requests - earlier.requests,
            self.errors - earlier.errors,
            self.received_bytes - earlier.received_bytes,
            self.sent_bytes - earlier.sent_bytes,
            tuple(map(sub, self.latencies, earlier.latencies, strict=False)),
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
