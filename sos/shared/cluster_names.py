"""How the S3 port names its cluster, so that a client can tell a copy from its original. Pure."""

import re
from collections.abc import Mapping

from sos.shared.origins import origin_of


def public_name(cluster_id: bytes) -> str:
    """Return a name for the cluster that does not reveal its id."""
    return origin_of("mirror", cluster_id).hex()


def host_id_prefix(cluster_id: bytes) -> str:
    """Return the start of ``x-amz-id-2``. Every response has that header, including a refusal."""
    return f"SOS{public_name(cluster_id)}/"


def name_in_host_id(headers: Mapping[str, str]) -> str | None:
    found = re.match("SOS([0-9a-f]{16,})/", headers.get("x-amz-id-2", ""))
    return found[1] if found else None
