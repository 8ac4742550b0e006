"""Asks an S3 port with a key which cluster it belongs to."""

import asyncio

from sos.base.packing import PackingError
from sos.base.wire import Extensible, decoder
from sos.cli.target.sources import (
    NAME_QUERY,
)
from sos.shared.cluster_names import name_in_host_id
from sos.tools.transfer.s3_client import RetryPolicy, S3Client
from sos.tools.transfer.s3_replies import S3Refused
from sos.tools.transfer.s3_settings import S3Settings


class _MirrorSource(Extensible, frozen=True):
    """The first fields of the reply to ``?sos-mirror``."""

    cluster: str
    buckets: tuple[str, ...]


def name_at(settings: S3Settings, retry: RetryPolicy) -> str | None:
    """Ask with a key for the public name of an S3 port's cluster. Another store gives None.

    The body has the name too, in case a proxy removes the header. Raises: S3ClientError.
    """

    async def ask() -> str:
        async with S3Client(settings, retry) as client:
            reply = await client.request("GET", query=[(NAME_QUERY, "")])
        return (
            name_in_host_id(reply.headers)
            or decoder(_MirrorSource, PackingError)(reply.body).cluster
        )

    try:
        return asyncio.run(ask())
    except S3Refused as error:
        if error.is_transient:
            raise
        return name_in_host_id(error.headers)
    except PackingError:
        return None
