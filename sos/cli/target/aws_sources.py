"""The sources that name an S3 port: ``--endpoint``, the AWS variables and the AWS profile.

Importing this module loads a URL parser, so an admin command does so only if an endpoint is named.
"""

import os
import re
import shlex
import ssl
from collections.abc import Callable
from functools import partial
from typing import Final

from yarl import URL

from sos.base.errors import StartRefused
from sos.cli.target.sources import (
    NAME_QUERY,
    Cluster,
    Finding,
    Response,
    Source,
    get_anonymously,
    unverifying_context,
)
from sos.shared.cluster_names import name_in_host_id
from sos.tools.transfer.s3_endpoint import is_aws, parse_endpoint, tls_for
from sos.tools.transfer.s3_profiles import NamedEndpoint, Profile, has_key_variables

_BARE_ADDRESS: Final = re.compile(r"[\w.:\[\]-]+(/[^/\s]+)*/?")
_HOST_ID: Final = re.compile("<HostId>([^<]*)")
_S3_DOCUMENT: Final = re.compile(rb"<Error[\s>].*<Code>|<ListAllMyBucketsResult", re.DOTALL)


def s3_source(named: NamedEndpoint, profile: Profile) -> Source:
    """Return the source for an S3 endpoint."""
    lacks_scheme = _BARE_ADDRESS.fullmatch(named.url) is not None
    try:
        endpoint = parse_endpoint(f"https://{named.url}" if lacks_scheme else named.url)
    except StartRefused:  # The text may hold a secret.
        return Source(named.origin, "not a valid URL", Finding.UNKNOWN, is_s3_port=True)
    probe: Finding | Callable[[float], Cluster | Finding]
    if is_aws(endpoint):
        probe = Finding.OTHER_STORE
    elif lacks_scheme:
        probe = partial(_probe_both_schemes, named.url)
    else:
        probe = partial(_probe, URL(endpoint), _probing_context(URL(endpoint), profile))
    place = named.url if lacks_scheme else endpoint
    has_own_keys = named.is_of_profile and not has_key_variables(os.environ)
    flags = shlex.join(["--profile", profile.name] if has_own_keys else ["--endpoint", place])
    return Source(named.origin, place, probe, flags=flags, is_s3_port=True)


def _probing_context(url: URL, profile: Profile) -> ssl.SSLContext | None:
    try:
        return tls_for(url, os.environ, profile) if url.scheme == "https" else None
    except StartRefused:  # The CA bundle cannot be loaded.
        return unverifying_context()


def _probe_both_schemes(address: str, timeout_s: float) -> Cluster | Finding:
    """Probe an endpoint that has no scheme with both HTTP and HTTPS.

    No client accepts such an endpoint, but it still shows which store the user means.
    """
    found = _probe(URL(f"https://{address}"), unverifying_context(), timeout_s)
    if found is Finding.NOTHING:
        return _unverified(_probe(URL(f"http://{address}"), None, timeout_s))
    return found


def _probe(url: URL, tls: ssl.SSLContext | None, timeout_s: float) -> Cluster | Finding:
    """Send one anonymous request. SOS names its cluster in every response, also in a refusal."""
    path = f"{url.raw_path.rstrip('/')}/?{NAME_QUERY}"
    response = get_anonymously(url.raw_host or "", url.port or 0, tls, path, timeout_s)
    if isinstance(response, Finding):
        return response
    found = _recognize(response)
    return found if response.is_verified else _unverified(found)


def _unverified(found: Cluster | Finding) -> Cluster | Finding:
    """Weaken an answer that came with an unverified certificate.

    Anyone may have sent it, so it must not be acted on. OTHER_STORE would select another address.
    """
    if isinstance(found, Cluster):
        return found._replace(is_verified=False)
    return Finding.NOTHING if found is Finding.OTHER_STORE else found


def _recognize(response: Response) -> Cluster | Finding:
    headers = response.headers
    body = response.body_start
    # A proxy may remove the header, but the error document repeats its value.
    in_body = _HOST_ID.search(body.decode(errors="replace"))
    if name := name_in_host_id(headers) or name_in_host_id(
        {"x-amz-id-2": in_body[1] if in_body else ""}
    ):
        return Cluster(name)
    if "x-amz-id-2" not in headers and not _S3_DOCUMENT.search(body):
        return Finding.NOTHING  # This may be an admin port, or the error page of a proxy.
    is_unformed_node = headers.get("server") == "SOS"
    return Finding.UNKNOWN if is_unformed_node else Finding.OTHER_STORE
