"""The flags of MinIO's server that SOS has no equivalent for."""

from __future__ import annotations

from typing import Any, Final

import click

from sos.cli.minio.variables import Variables

_SWITCHES: Final = ("compat", "no-compat", "log-compress")
_IGNORED: Final = (
    *(
        "ftp",
        "sftp",
        "listeners",
        "memlimit",
        "crossdomain-xml",
        "log-dir",
        "log-size",
        "log-prefix",
    ),
    *("shutdown-timeout", "idle-timeout", "read-header-timeout", "conn-user-timeout"),
    *("dns-cache-ttl", "max-idle-conns-per-host", "send-buf-size", "recv-buf-size"),
)
# Without these flags or their variables, the node could be reachable by more clients.
_REFUSED: Final = {
    "config": "give the file's addresses, certificates and drives on the command line",
    "interface": "give the interface's IP address in --address and --console-address",
}
_ALL: Final = (*_SWITCHES, *_IGNORED, *_REFUSED)


def options() -> list[click.Parameter]:
    return [click.Option([f"--{name}"], is_flag=name in _SWITCHES, hidden=True) for name in _ALL]


def report(given: dict[str, Any], variables: Variables) -> None:
    """Remove these flags from ``given``, and add a warning for each. Raises: UsageError."""
    for name in _ALL:
        if not given.pop(name.replace("-", "_")):
            continue
        if name in _REFUSED:
            raise click.UsageError(f"--{name} has no equivalent in SOS: {_REFUSED[name]}")
        variables.warnings.append(f"--{name} has no equivalent in SOS, and is ignored")
    for name, advice in _REFUSED.items():
        if variables.take(name.upper()):
            variables.doubts.append(f"MINIO_{name.upper()} has no equivalent in SOS: {advice}")
