"""The flags of MinIO's server that SOS has no equivalent for, and Go's syntax for flags."""

import re
from typing import Any, Final

import click

from sos.cli.minio_variables import Variables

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
    *("conn-read-deadline", "conn-write-deadline"),
    *("dns-cache-ttl", "max-idle-conns-per-host", "send-buf-size", "recv-buf-size"),
)
# Without these flags or their variables, the node could be reachable by more clients.
_REFUSED: Final = {
    "config": "give the file's addresses, certificates and drives on the command line",
    "interface": "give the interface's IP address in --address and --console-address",
}
_ALL: Final = (*_SWITCHES, *_IGNORED, *_REFUSED)
_SWITCH: Final = f"--(?:quiet|json|anonymous|{'|'.join(_SWITCHES)})"


def from_go_syntax(arguments: list[str]) -> list[str]:
    """In Go, any flag has one or two dashes, and may have its value after an equals sign."""
    words = []
    for argument in arguments:
        word = re.sub(r"^-(?=[a-z]{2})", "--", argument)
        if short := re.fullmatch("-?(-[SC])(?:=(.*))?", word):
            words += [part for part in short.groups() if part is not None]
        elif enabled := re.fullmatch(f"({_SWITCH})=(?i:1|t|true)", word):
            words.append(enabled[1])
        elif not re.fullmatch(f"{_SWITCH}=(?i:0|f|false)", word):
            words.append(word)
    return words


def options() -> list[click.Parameter]:
    return [click.Option([f"--{name}"], is_flag=name in _SWITCHES, hidden=True) for name in _ALL]


def report(given: dict[str, Any], variables: Variables) -> None:
    """Remove these flags from ``given``, and add a warning or a problem for each."""
    for name in _ALL:
        if not given.pop(name.replace("-", "_")):
            continue
        if name in _REFUSED:
            variables.fail(f"--{name} has no equivalent in SOS: {_REFUSED[name]}")
        else:
            variables.drop(f"--{name} has no equivalent in SOS, and is ignored")
    for name, advice in _REFUSED.items():
        if variables.take(name.upper()):
            variables.doubts.append(f"MINIO_{name.upper()} has no equivalent in SOS: {advice}")
