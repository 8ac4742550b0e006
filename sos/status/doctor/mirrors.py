"""The findings about mirrors."""

from collections.abc import Iterator
from typing import Final

from sos.shared.mirrors import ALL_BUCKETS
from sos.status.doctor.findings import Finding, Severity, strict_note
from sos.status.doctor.runbooks import Runbook
from sos.status.mirror_types import (
    FAILING_STATES,
    MIRRORS_SHOWN_MAX,
    MirrorStatus,
    RemoteMirror,
)

_ADVICE_BY_STATE: Final = {
    "stopped": "this may be the newest copy: `sos mirror promote {name}` makes it writable, and "
    "the runbook says how to follow the source again",
    "retrying": "correct the cause, and the mirror continues by itself; if the source is lost, "
    "`sos mirror promote {name}` makes the copy writable",
    "behind": "if the lag keeps growing, check the link and the mirror's bandwidth limit",
    "paused": "run `sos mirror resume {name}` when it should follow its source again",
    "copying": "do not rely on this copy before `sos mirror wait {name}` has returned",
}


def check_mirrors(mirrors: list[MirrorStatus]) -> Iterator[Finding]:
    """Report the mirrors that do not follow their source, the most urgent first.

    A pause and a first copy are only notes, because an operator has asked for them.
    """
    affected = [mirror for mirror in mirrors if mirror.state in _ADVICE_BY_STATE]
    affected.sort(key=MirrorStatus.urgency, reverse=True)
    for mirror in affected[:MIRRORS_SHOWN_MAX]:
        name = "--all" if mirror.bucket == ALL_BUCKETS else mirror.bucket
        yield Finding(
            severity=Severity.AT_RISK if mirror.state in FAILING_STATES else Severity.NOTE,
            runbook=Runbook.MIRROR_FAILS if mirror.error else Runbook.MIRROR_BEHIND,
            what=mirror.describe(),
            do=_ADVICE_BY_STATE[mirror.state].format(name=name),
        )
    if len(affected) > MIRRORS_SHOWN_MAX:
        yield Finding(
            severity=Severity.NOTE,
            runbook=Runbook.MIRROR_BEHIND,
            what=f"in all, {len(affected)} mirrors are not up to date",
            do="see `sos mirror list`",
        )


def check_remote_mirrors(clusters: list[RemoteMirror]) -> Iterator[Finding]:
    """Report the clusters that have stopped mirroring this cluster. Its own data is not at risk."""
    do = "`sos mirror list` names the buckets, and `sos doctor` on that cluster the cause"
    for remote in clusters:
        if remote.state in FAILING_STATES:
            yield strict_note(Runbook.MIRROR_SILENT, remote.describe(), do)
