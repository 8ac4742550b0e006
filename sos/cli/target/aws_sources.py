"""The sources that name an S3 port: ``--endpoint``, the AWS variables and the AWS profile.

Importing this module loads the S3 client, so an admin command does so only if an endpoint is named.
"""

from __future__ import annotations

import asyncio
import os
import re
import ssl
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Final

from yarl import URL

from sos.base.errors import StartRefused
from sos.base.packing import PackingError
from sos.cli.target.sources import Cluster, Finding, Source, get_anonymously
from sos.service.cluster_names import name_in_host_id
from sos.service.ingest.messages import decode
from sos.service.mirror.messages import Buckets
from sos.tools.transfer.s3_client import RetryPolicy, S3Client
from sos.tools.transfer.s3_profiles import NamedEndpoint, Profile
from sos.tools.transfer.s3_replies import S3Refused
from sos.tools.transfer.s3_settings import S3Settings, is_aws, parse_endpoint, tls_for

_NAME_QUERY: Final = "sos-mirror"
_HOST_ID: Final = re.compile("<HostId>([^<]*)")
_S3_DOCUMENT: Final = re.compile(rb"<Error[\s>].*<Code>|<ListAllMyBucketsResult", re.DOTALL)
_ONE_ATTEMPT: Final = RetryPolicy(attempts=1, first_contact_attempts=1)


def s3_source(
    named: NamedEndpoint, profile: Profile, settings: Callable[[], S3Settings]
) -> Source | None:
    """Return None for a malformed endpoint. ``settings`` has the keys that belong to it."""

    def ask(timeout_s: float) -> Cluster | Finding:
        name = name_at(settings(), replace(_ONE_ATTEMPT, connect_s=timeout_s, stall_s=timeout_s))
        return Cluster(name) if name else Finding.HIDDEN

    try:
        endpoint = parse_endpoint(named.url)
        if is_aws(endpoint):
            return Source(named.origin, endpoint, Finding.OTHER_STORE)
        url = URL(endpoint)
        tls = tls_for(url, os.environ, profile) if url.scheme == "https" else None
    except StartRefused:
        return None
    probe = partial(_probe, url.raw_host or "", url.port or 0, tls, url.raw_path)
    return Source(named.origin, endpoint, probe, ask)


def _probe(
    host: str, port: int, tls: ssl.SSLContext | None, path: str, timeout_s: float
) -> Cluster | Finding:
    """Send one anonymous request. SOS names its cluster in every response, also in a refusal."""
    response = get_anonymously(host, port, tls, f"{path.rstrip('/')}/?{_NAME_QUERY}", timeout_s)
    if isinstance(response, Finding):
        return response
    headers, body = response
    # A proxy may remove the header, but the error document repeats its value.
    in_body = _HOST_ID.search(body.decode(errors="replace"))
    if name := name_in_host_id(headers) or name_in_host_id(
        {"x-amz-id-2": in_body[1] if in_body else ""}
    ):
        return Cluster(name)
    if headers.get("server") == "SOS":  # Release 0.6.0 does not name its cluster there.
        return Finding.HIDDEN
    # Any other response may come from a proxy in front of SOS, such as its error page.
    is_s3 = "x-amz-id-2" in headers or _S3_DOCUMENT.search(body)
    return Finding.OTHER_STORE if is_s3 else Finding.NOTHING


def name_at(settings: S3Settings, retry: RetryPolicy) -> str | None:
    """Ask with a key for the public name of an S3 port's cluster. Another store gives None.

    Release 0.6.0 gives the name only to keys that may mirror. Raises: S3ClientError.
    """

    async def ask() -> str:
        async with S3Client(settings, retry) as client:
            reply = await client.request("GET", query=[(_NAME_QUERY, "")])
        return name_in_host_id(reply.headers) or decode(Buckets, reply.body).cluster

    try:
        return asyncio.run(ask())
    except S3Refused as error:
        if error.is_transient:
            raise
        return name_in_host_id(error.headers)
    except PackingError:
        return None
