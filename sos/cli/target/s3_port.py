"""Finds the S3 port of a command's ``Target``, and the keys for it."""

from __future__ import annotations

import asyncio
import os
import ssl
from contextlib import suppress
from dataclasses import replace
from itertools import product
from typing import Final

import click

from sos.admin.client import request_json
from sos.admin.endpoint import client_context
from sos.admin.operations.keys import LIST_KEYS
from sos.admin.operations.public import STATUS_PATH
from sos.base.errors import SosError
from sos.base.packing import PackingError
from sos.cli.credentials import has_root_secret, root_pair, root_secret
from sos.cli.options import fail, warn
from sos.cli.replies import list_all
from sos.cli.target.directories import cluster_of, is_admin_port, is_listening
from sos.cli.target.resolver import (
    Target,
    cluster_at,
    current_target,
    describe_cluster,
    wrong_cluster,
)
from sos.config.root_keys_file import RootPair
from sos.net.address import ANY_HOSTS, Address, is_loopback, parse_address
from sos.service.cluster_names import name_in_host_id, public_name
from sos.service.ingest.messages import decode
from sos.service.mirror.messages import Buckets
from sos.tools.transfer.s3_client import RetryPolicy, S3Client
from sos.tools.transfer.s3_replies import S3Refused, S3Unreachable
from sos.tools.transfer.s3_settings import NoEndpoint, S3Settings, settings_from_environment

RETRY: Final = RetryPolicy(attempts=12, pause_s_max=2.0)  # This outlasts an election.
_ONE_CONTACT: Final = replace(RETRY, first_contact_attempts=1, connect_s=5.0)


def s3_settings(endpoint: str | None) -> S3Settings:
    """Choose the S3 port, and record in the target whether another cluster is named too."""
    target = current_target()
    source, settings, cluster_id = _select(target, endpoint)
    if others := _other_clusters(target, source):
        name = _public(cluster_id) if cluster_id else _name_at(settings)
        for other, other_id in others.items():
            if name is None or other_id is None:
                warn(f"{source} is used, and its cluster cannot be compared with that of {other}")
            elif name == _public(other_id):
                cluster_id = other_id
            else:
                target.conflict = f"{source} and {other} name different clusters"
                warn(f"{source} selects {settings.endpoint}, but {other} names another cluster")
    target.s3_description = describe_cluster(cluster_id, settings.endpoint)
    return settings


def _select(target: Target, endpoint: str | None) -> tuple[str, S3Settings, str | None]:
    """Return the flag or variable that takes precedence, its port, and its cluster id if known."""
    if endpoint and target.admin_flags:
        return "--endpoint", _settings(endpoint, _keys_for_admin(target)), None
    if endpoint and target.data_flag:
        return "--endpoint", _local_settings(target, endpoint), None
    if endpoint:
        return "--endpoint", _settings(endpoint, None), None
    if target.admin_flags:
        return "--admin", *_through_admin(target)
    if target.data_flag:
        return "--data", *_through_directory(target)
    try:
        return "AWS_ENDPOINT_URL", _settings(None, None), None
    except NoEndpoint:
        if not os.environ.get("SOS_ADMIN") and not target.directory:
            raise
    if os.environ.get("SOS_ADMIN"):
        return "SOS_ADMIN", *_through_admin(target)
    return "SOS_DATA", *_through_directory(target)


def _other_clusters(target: Target, source: str) -> dict[str, str | None]:
    """Return the cluster id, if known, of each flag or variable that must agree with ``source``.

    A flag overrides the variables. The exception is ``--data``, which SOS_ADMIN overrides in the
    admin commands of the same shell.
    """
    found = {}
    if source == "--endpoint" and target.admin_flags:
        found["--admin"] = cluster_at(target.admins[0])
    if source in ("--data", "AWS_ENDPOINT_URL") and os.environ.get("SOS_ADMIN"):
        # A variable that reaches no cluster contradicts nothing.
        with suppress(SosError, click.ClickException):
            found["SOS_ADMIN"] = cluster_at(replace(target.admins[0], check=None))
    data = os.environ.get("SOS_DATA") and target.directory
    if source in ("AWS_ENDPOINT_URL", "SOS_ADMIN") and data and (own := cluster_of(data)):
        found["SOS_DATA"] = own
    return found


def _through_directory(target: Target) -> tuple[S3Settings, str | None]:
    assert target.directory is not None
    settings, own = _local_settings(target), cluster_of(target.directory)
    # A node that does not name its cluster to the root key refuses that key's other requests too.
    if own is not None and _name_at(settings) not in (None, _public(own)):
        raise wrong_cluster(target.directory, describe_cluster(None, settings.endpoint))
    return settings, own


def _local_settings(target: Target, endpoint: str | None = None) -> S3Settings:
    data, node = target.directory, target.node
    if data is None or node is None:
        fail(f"no node's address can be read from {data!r}: start its node, or give --admin", 2)
    keys = root_pair(data) or _keys_for_admin(target)
    if keys is None:
        fail(f"no root keys can be read from {data!r}: set the AWS variables instead", 2)
    tls = None
    if node.s3_certificate and not endpoint:
        with suppress(ValueError):  # The usual authorities apply if the file is not readable.
            tls = client_context(node.s3_certificate)
    return replace(_settings(endpoint or node.s3_url, keys, tls), region=node.region)


def _through_admin(target: Target) -> tuple[S3Settings, str | None]:
    """Find the S3 port of the admin port's node. The status has neither its scheme nor its name."""
    admin = target.admins[0]
    status = request_json(admin, "GET", STATUS_PATH, has="cluster_id")
    cluster_id = status["cluster_id"]
    if target.node and (data := target.directory) and cluster_of(data) == cluster_id:
        # Only the flag insists on another member, whose S3 port may be closed to this machine.
        prefers_local = not target.admin_flags and is_listening(data)
        if prefers_local or is_admin_port(target.node, admin):
            return _through_directory(target)
    own = [row["s3"] for row in status["members"] if row["node"] == status["node"]]
    if not cluster_id or not any(own):
        fail(f"the node at {admin} is not a member of a cluster: give --admin of another node")
    listen, keys = parse_address(own[0]), _keys_for_admin(target)
    hosts = dict.fromkeys([admin.host, admin.host if listen.host in ANY_HOSTS else listen.host])
    needs_https = admin.tls is not None and not is_loopback(admin.authority)
    tls = None if os.environ.get("AWS_CA_BUNDLE") else admin.tls
    schemes = ["https"] if needs_https else ["https", "http"] if admin.tls else ["http", "https"]
    for host, scheme in product(hosts, schemes):
        settings = _settings(f"{scheme}://{Address(host=host, port=listen.port)}", keys, tls)
        with suppress(S3Unreachable):
            if _name_at(settings, _ONE_CONTACT) == _public(cluster_id):
                return settings, cluster_id
    raise SosError(
        f"the S3 port {listen.port} of the node at {admin} cannot be reached or verified from "
        "here: add --endpoint URL, and for a private certificate set AWS_CA_BUNDLE"
    )


def _keys_for_admin(target: Target) -> RootPair | None:
    """Return the root key if its secret is at hand. The node knows the access key."""
    data = target.data_flag
    if not (has_root_secret(None) or (data and root_pair(data))):
        return None
    for row in list_all(target.admins[0], data, LIST_KEYS, by="access_key"):
        if row["root"] and row["enabled"]:
            return RootPair(row["access_key"], root_secret(data))
    return None


def _settings(
    url: str | None, keys: RootPair | None, tls: ssl.SSLContext | None = None
) -> S3Settings:
    """The AWS variables and profile provide what is None."""
    variables = dict(os.environ)
    if keys is not None:
        variables = {
            "AWS_ACCESS_KEY_ID": keys.access_key,
            "AWS_SECRET_ACCESS_KEY": keys.secret_key,
            "AWS_CA_BUNDLE": os.environ.get("AWS_CA_BUNDLE", ""),
        }
    settings = settings_from_environment(url, variables, uses_proxy=False)
    return replace(settings, tls=tls or settings.tls)


def _name_at(settings: S3Settings, retry: RetryPolicy = RETRY) -> str | None:
    """Return the public name of the cluster behind an S3 port, or None for another store.

    Release 0.6.0 gives the name only to keys that may mirror. Raises: S3ClientError.
    """

    async def ask() -> str:
        async with S3Client(settings, retry) as client:
            reply = await client.request("GET", query=[("sos-mirror", "")])
        return name_in_host_id(reply.headers) or decode(Buckets, reply.body).cluster

    try:
        return asyncio.run(ask())
    except S3Refused as error:
        if error.is_transient:
            raise
        return name_in_host_id(error.headers)
    except PackingError:
        return None


def _public(cluster_id: str) -> str:
    return public_name(bytes.fromhex(cluster_id))
