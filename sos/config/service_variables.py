"""Recognizes the variables that Kubernetes sets, which may look like settings. Pure."""

import re
from typing import Final

# Kubernetes sets these for every Service in the namespace, here for one named sos-s3:
# SOS_S3_SERVICE_HOST, SOS_S3_SERVICE_PORT[_NAME], SOS_S3_PORT_9000_TCP[_ADDR] and
# SOS_S3_PORT=tcp://...
_SERVICE_VARIABLE: Final = re.compile(
    r"\w+_(SERVICE_(HOST|PORT(_\w+)?)=|PORT_\d+_(TCP|UDP|SCTP)(_PROTO|_PORT|_ADDR)?="
    r"|PORT=(tcp|udp|sctp)://)"
)


def is_service_variable(name: str, text: str) -> bool:
    """Whether Kubernetes has set this variable to describe a Service."""
    return _SERVICE_VARIABLE.match(f"{name}={text}") is not None
