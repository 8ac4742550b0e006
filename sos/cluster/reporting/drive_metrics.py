"""The state of each drive of a store on several drives, as metrics."""

from collections.abc import Callable, Iterator
from functools import partial
from typing import Final

from sos.base.reporting.metrics import Metrics
from sos.cluster.local_member import LocalMember
from sos.cluster.reporting.status import formed_status
from sos.status.drive_types import DriveStatus
from sos.status.status_types import parse_status

_Column = Callable[[DriveStatus], float | None]
_LABELS: Final = ("drive", "device", "member", "state")
_GAUGES: Final[tuple[tuple[str, str, _Column], ...]] = (
    ("sos_drive_failed", "1 if the drive has failed", lambda d: d.has_failed),
    ("sos_drive_needed", "1 if the others may lack a failed drive's data", lambda d: d.is_needed),
    (
        "sos_drive_rebuilt_ratio",
        "Estimated progress of the drive's rebuild",
        lambda d: None if d.rebuilt_percent is None else d.rebuilt_percent / 100,
    ),
)


class DriveMetrics:
    """Exports the state of all drives from each drive, because a failed one exports nothing."""

    def __init__(self, metrics: Metrics, member: LocalMember) -> None:
        self._member = member
        self._drives: list[DriveStatus] = []
        for name, help_text, column in _GAUGES:
            metrics.gauges(name, help_text, _LABELS, partial(self._samples, column))

    def refresh(self) -> None:
        # The drives' states do not depend on the placeholder arguments below.
        if self._member.drives():
            status = formed_status(self._member, is_ready=True, warnings=[], now_ms=0)
            self._drives = parse_status(status).drives

    def _samples(self, column: _Column) -> Iterator[tuple[tuple[str, ...], float]]:
        for drive in self._drives:
            if (value := column(drive)) is not None:
                yield (drive.path, drive.device, drive.name, drive.state), value
