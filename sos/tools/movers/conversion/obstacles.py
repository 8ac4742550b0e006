"""The reasons to refuse a conversion after its survey, each with its remedy."""

import os
import sys
from collections.abc import Iterator, Sequence

from sos.base.text.units import format_bytes, format_count
from sos.tools.movers.conversion.findings import Findings, Subject
from sos.tools.movers.conversion.request import Request
from sos.tools.movers.conversion.review import set_aside
from sos.tools.movers.conversion.space import DiskNeed
from sos.tools.movers.conversion.state import Record
from sos.tools.movers.conversion.survey import Survey

assert sys.platform == "linux"


def conversion_obstacles(
    request: Request, survey: Survey, record: Record, activity_ns: Sequence[int]
) -> list[str]:
    """Return every reason not to copy. ``record`` is that of an interrupted conversion, if any."""
    return [
        *_outdated_copy(request, survey, record, activity_ns),
        *unaccepted_losses(request, survey.findings),
        *lack_of_space(request, survey.disk_needs),
    ]


def _outdated_copy(
    request: Request, survey: Survey, record: Record, activity_ns: Sequence[int]
) -> Iterator[str]:
    """Yield the reason why an interrupted conversion cannot continue, if there is one.

    An import never replaces a setting or a secret, and never deletes a key. So it cannot correct
    an unfinished copy that holds something which MinIO has changed or does not accept.
    """
    has_run = record.revision and not record.has_seen(activity_ns)
    if has_run and (changes := survey.digests.changes()):
        cause = f"MinIO has written since the conversion began: {changes}"
    elif record.revision and survey.authority not in ("", record.authority):
        cause = (
            f"The conversion began without {survey.authority}, so its copy may hold keys that "
            "MinIO did not accept"
        )
    else:
        return
    yield (
        f"{cause}. Set the unfinished copy aside with {set_aside(request)}, and start again. If "
        "space is short, move it to another disk."
    )


def unaccepted_losses(request: Request, findings: Findings) -> Iterator[str]:
    if request.accept_loss:
        return
    data_count = findings.to_accept[Subject.DATA]
    settings_count = findings.to_accept.total() - data_count
    if settings_count and not request.accept_lost_settings:
        yield (
            f"The settings and identities have {format_count(settings_count, 'item')} that SOS "
            "cannot carry, as listed above. Apply the remedies, or start with "
            "--accept-lost-settings (SOS_ACCEPT_LOST_SETTINGS=true), which gives up no object."
        )
    if data_count:
        yield (
            f"The data has {format_count(data_count, 'item')} that SOS cannot carry, as listed "
            "above. Apply the remedies, or serve without these items and any lost settings with "
            "--accept-loss (SOS_ACCEPT_LOSS=true). A key that loses its newest version then "
            "gets a delete marker. MinIO's files of these items stay, also after a cleanup."
        )


def lack_of_space(request: Request, needs: Sequence[DiskNeed]) -> Iterator[str]:
    worst = max(needs, key=lambda need: need.needed_bytes - need.free_bytes)
    if worst.needed_bytes <= worst.free_bytes:
        return
    sources = request.source_flags
    yield (
        f"The conversion deletes nothing, so it needs {format_bytes(worst.needed_bytes)} on the "
        f"disk of {os.path.dirname(worst.path)}, but only {format_bytes(worst.free_bytes)} is "
        "free. Add space, or convert onto other drives with the same result: (1) Mount one unused "
        "drive, or three or more, and write their paths for NEW. (2) Check their space with "
        f"`sos minio plan NEW {sources}`. (3) Start `sos minio server NEW {sources}`, with the "
        "same variables and other flags. (4) Once it serves, later starts need only NEW, and "
        f"`sos minio cleanup NEW {sources}` frees MinIO's drives."
    )
