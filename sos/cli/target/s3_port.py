"""Finds the S3 port of a command's ``Target``, and the keys for it."""

import os
import ssl
from collections.abc import Callable
from contextlib import suppress
from copy import replace
from itertools import product
from typing import Final

from sos.admin.client import for_terminal, request_json
from sos.admin.endpoint import client_context
from sos.admin.operations.keys import LIST_KEYS
from sos.admin.operations.public import STATUS_PATH
from sos.base.errors import SosError
from sos.cli.credentials import has_root_secret, root_pair, root_secret
from sos.cli.options import fail, warn
from sos.cli.replies import list_all
from sos.cli.target.directories import cluster_of, is_admin_port, is_listening
from sos.cli.target.resolver import (
    Target,
    current_target,
    describe_cluster,
    wrong_cluster,
)
from sos.cli.target.signed_probe import name_at
from sos.cli.target.sources import Cluster, Finding, Source
from sos.config.root_keys_file import RootPair
from sos.net.address import ANY_HOSTS, Address, is_loopback, parse_address
from sos.shared.cluster_names import public_name
from sos.tools.transfer.s3_client import RetryPolicy
from sos.tools.transfer.s3_profiles import NamedEndpoint
from sos.tools.transfer.s3_replies import S3Unreachable
from sos.tools.transfer.s3_settings import NoEndpoint, S3Settings, settings_from_environment

RETRY: Final = RetryPolicy(attempts=12, pause_s_max=2.0)  # This outlasts an election.
_ONE_CONTACT: Final = replace(RETRY, first_contact_attempts=1, connect_s=5.0)


def s3_settings(endpoint: str | None) -> S3Settings:
    """Choose the S3 port. Raises: CommandFailed, for a change while two clusters are named."""
    target = current_target()
    if endpoint:
        settings, cluster_id = _at_endpoint(target, endpoint)
    elif target.aws_sources and target.aws_sources[0].is_flag:
        settings, cluster_id = _at_source(target, target.aws_sources[0], None)
    elif target.admin_flags:
        settings, cluster_id = _through_admin(target)
    elif target.data_flag:
        settings, cluster_id = _through_directory(target)
    else:
        settings, cluster_id = _from_variables(target)
    target.s3_description = describe_cluster(cluster_id, settings.endpoint)
    return settings


def s3_settings_beside_admin() -> S3Settings:
    """Like ``s3_settings``, for a command whose admin port may be the default one."""
    target = current_target()
    if target.is_admin_given or target.directory or target.aws_sources:
        return s3_settings(None)
    return _through_admin(target)[0]


def _at_endpoint(target: Target, url: str) -> tuple[S3Settings, str | None]:
    def settings() -> S3Settings:
        if target.admin_flags:
            return _settings(target, url, _keys_for_admin(target))
        return _local_settings(target, url) if target.data_flag else target.aws_settings(url)

    source = target.s3_source(NamedEndpoint("--endpoint", url))
    return _at_source(target, source, settings)


def _from_variables(target: Target) -> tuple[S3Settings, str | None]:
    source = next(iter(target.aws_sources), None)
    has_admin = bool(os.environ.get("SOS_ADMIN"))
    if not has_admin and not target.directory:
        return _at_source(target, source, None)
    if source is not None and target.agreement.probe(source) is Finding.OTHER_STORE:
        # The admin commands of this shell act on SOS, and the other store may have such a bucket.
        warn(for_terminal(f"{source} is ignored, because that store is not SOS"))
    else:
        with suppress(NoEndpoint):
            return _at_source(target, source, None)
    return _through_admin(target) if has_admin else _through_directory(target)


def _at_source(
    target: Target, source: Source | None, make_settings: Callable[[], S3Settings] | None
) -> tuple[S3Settings, str | None]:
    """Use an S3 port that the user has named. Without a source, the settings say what is wrong."""
    if source is not None:
        target.compare(source)
    settings = make_settings() if make_settings else target.aws_settings(None)
    if source is not None and target.agreement.needs(source):
        if name := name_at(settings, RETRY):
            target.agreement.add(source, Cluster(name))
        else:
            warn(for_terminal(f"{source} is used, and cannot be compared with the other settings"))
    return settings, target.agreement.cluster_id()


def _through_directory(target: Target) -> tuple[S3Settings, str | None]:
    assert target.directory is not None
    target.compare(target.directory_source())
    settings = _local_settings(target)
    own = cluster_of(target.directory)
    # A node that does not name its cluster to the root key refuses that key's other requests too.
    if own is not None and name_at(settings, RETRY) not in (None, _public(own)):
        raise wrong_cluster(target.directory, describe_cluster(None, settings.endpoint))
    return settings, own


def _local_settings(target: Target, endpoint: str | None = None) -> S3Settings:
    data = target.directory
    node = target.node
    if data is None or node is None:
        fail(f"no node's address can be read from {data!r}: start its node, or give --admin", 2)
    keys = None if target.profile_flag else root_pair(data) or _keys_for_admin(target)
    if keys is None and not target.profile_flag:
        fail(f"no root keys can be read from {data!r}: set the AWS variables instead", 2)
    tls = None
    if node.s3_certificate and not endpoint:
        with suppress(ValueError):  # The usual authorities apply if the file is not readable.
            tls = client_context(node.s3_certificate)
    return replace(_settings(target, endpoint or node.s3_url, keys, tls), region=node.region)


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
    listen = parse_address(own[0])
    keys = _keys_for_admin(target)
    hosts = dict.fromkeys([admin.host, admin.host if listen.host in ANY_HOSTS else listen.host])
    needs_https = admin.tls is not None and not is_loopback(admin.authority)
    tls = None if os.environ.get("AWS_CA_BUNDLE") else admin.tls
    schemes = ["https"] if needs_https else ["https", "http"] if admin.tls else ["http", "https"]
    for host, scheme in product(hosts, schemes):
        settings = _settings(
            target, f"{scheme}://{Address(host=host, port=listen.port)}", keys, tls
        )
        with suppress(S3Unreachable):
            if name_at(settings, _ONE_CONTACT) == _public(cluster_id):
                return settings, cluster_id
    raise SosError(
        f"the S3 port {listen.port} of the node at {admin} cannot be reached or verified from "
        "here: add --endpoint URL, and for a private certificate set AWS_CA_BUNDLE"
    )


def _keys_for_admin(target: Target) -> RootPair | None:
    """Return the root key if its secret is at hand. The node knows the access key."""
    data = target.data_flag
    if target.profile_flag or not (has_root_secret(None) or (data and root_pair(data))):
        return None
    for row in list_all(target.admins[0], data, LIST_KEYS, by="access_key"):
        if row["root"] and row["enabled"]:
            return RootPair(row["access_key"], root_secret(data))
    return None


def _settings(
    target: Target, url: str, keys: RootPair | None, tls: ssl.SSLContext | None = None
) -> S3Settings:
    """Without ``keys``, the AWS variables and the profile provide them."""
    if keys is None:
        settings = target.aws_settings(url)
    else:
        variables = {
            "AWS_ACCESS_KEY_ID": keys.access_key,
            "AWS_SECRET_ACCESS_KEY": keys.secret_key,
            "AWS_CA_BUNDLE": os.environ.get("AWS_CA_BUNDLE", ""),
        }
        settings = settings_from_environment(url, variables)
        settings.keys.origin = "the root key"  # The user has not set these variables.
    return replace(settings, tls=tls or settings.tls)


def _public(cluster_id: str) -> str:
    return public_name(bytes.fromhex(cluster_id))
