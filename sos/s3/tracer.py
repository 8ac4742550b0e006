"""Keeps a gateway's finished requests until `sos trace` polls them. See ``reporting.trace``."""

import json
from collections.abc import Mapping
from typing import Final

from msgspec import Struct

from sos.base.limits import KIB
from sos.base.reporting.trace import LEASE_S, TRACES_MAX, Batch, Poll
from sos.base.timing.clock import Clock, IdSource
from sos.base.timing.leases import Leases
from sos.s3.errors import SignatureDoesNotMatch
from sos.s3.request_log import shortened_claim

# For one trace, over all gateways of a node. It also limits what a poll adds to a Raft connection.
_NODE_BYTES_MAX: Final = 512 * KIB
_encode: Final = json.JSONEncoder(separators=(",", ":")).encode


class _Recording(Struct):
    id: str
    poll: Poll
    matched: int = 0
    lines: list[str] = []  # ASCII
    size_bytes: int = 0


class Tracer:
    """The traces of one gateway. While ``recordings`` is empty, requests need not be recorded."""

    def __init__(
        self,
        clock: Clock,
        ids: IdSource,
        *,
        gateway: int = 0,
        gateway_count: int = 1,
        lease_s: float = LEASE_S,
    ) -> None:
        self._clock = clock
        self._ids = ids
        self._gateway = gateway
        self._gateway_count = gateway_count
        self._bytes_max = _NODE_BYTES_MAX // gateway_count
        self._leases: Leases[_Recording] = Leases(count_max=TRACES_MAX, lease_s=lease_s)
        self.recordings: Final = self._leases.active

    def record(self, fields: Mapping[str, object], latency_s: float) -> None:
        """Add a request to each trace that selects it. A full buffer only counts the request."""
        line = ""
        for recording in self.recordings.values():
            if not recording.poll.selects(fields, latency_s):
                continue
            recording.matched += 1
            if recording.size_bytes < self._bytes_max:
                line = line or self._line(fields)
                recording.lines.append(line)
                recording.size_bytes += len(line)

    def _line(self, fields: Mapping[str, object]) -> str:
        shown = {"time_ms": self._clock.wall_ms(), **fields}
        # Only this error shows that the key exists. Any other claim may be a misplaced password.
        if "claimed_access_key" in fields and fields["error_code"] != SignatureDoesNotMatch.code:
            shown["claimed_access_key"] = shortened_claim(str(fields["claimed_access_key"]))
        return _encode(shown)

    def answer(self, poll: Poll) -> Batch | None:
        """Start or renew a trace, and empty its buffer. A poll that stops it gets no answer."""
        if poll.stop:
            self._leases.end(poll.trace)
            return None
        recording = self._leases.renew(
            poll.trace, lambda: _Recording(self._ids.random_bytes(8).hex(), poll)
        )
        lines = []
        if recording is not None:
            lines = recording.lines
            recording.poll = poll
            recording.lines = []
            recording.size_bytes = 0
        return Batch(
            trace=poll.trace,
            gateway=self._gateway,
            gateway_count=self._gateway_count,
            recording=recording.id if recording else None,
            matched=recording.matched if recording else 0,
            requests=f"[{','.join(lines)}]".encode(),
        )
