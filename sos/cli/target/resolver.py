"""Turns a command's flags and variables into the cluster that the command acts on.

A restored copy has the root key of its original, so a valid signature does not identify a cluster.
If a data directory selects the node, the cluster ids are therefore compared before any request.
"""

from __future__ import annotations

import math
import os
import re
import time
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import cached_property, partial
from typing import Final

import click
from click.core import ParameterSource

from sos.admin.client import (
    RESPONSE_S_MAX,
    AdminRefused,
    AdminUnreachable,
    CredentialRefused,
    for_terminal,
    not_a_node,
    send_request,
)
from sos.admin.endpoint import KEY_VARIABLES, AdminEndpoint, client_context, pinned_context
from sos.admin.operations.public import STATUS_PATH
from sos.cli.credentials import available_secrets, own_signer
from sos.cli.options import fail, warn
from sos.cli.target import directories
from sos.cli.target.profile import ProfileKey, chosen_profile_key
from sos.config.addresses_file import NodeAddresses, read_addresses
from sos.config.admin_token import read_token
from sos.config.model import ADMIN_DEFAULT
from sos.config.parsers import parse_token
from sos.net.address import parse_address, split_scheme

_RECHECK_S: Final = 5.0  # Another cluster can take over the address while a command waits.


@dataclass(kw_only=True)
class Target:
    """The cluster of the running command. See "Finding the node" in the command-line reference."""

    admin_flags: tuple[str, ...]
    data_flag: str | None
    ca: str | None
    token_file: str | None
    uses_sos_data: bool
    # ``s3_settings`` records which S3 port it chose, and any variable that names another cluster.
    s3_description: str = field(default="", init=False)
    conflict: str = field(default="", init=False)
    _checked_s: float = field(default=-math.inf, init=False)

    @cached_property
    def directory(self) -> str | None:
        """The data directory that provides the keys, and by default the address."""
        if self.data_flag:
            return directories.node_directory(self.data_flag)
        if self.uses_sos_data:
            return directories.default_directory()
        return directories.container_directory()

    @cached_property
    def node(self) -> NodeAddresses | None:
        """The addresses at the last start of the directory's node."""
        return read_addresses(self.directory) if self.directory else None

    @property
    def is_admin_given(self) -> bool:
        return bool(self.admin_flags) or "SOS_ADMIN" in os.environ

    @cached_property
    def profile(self) -> ProfileKey | None:
        """Like the key variables, AWS_PROFILE counts only if an admin port is named."""
        return chosen_profile_key() if self.is_admin_given else None

    @cached_property
    def admins(self) -> tuple[AdminEndpoint, ...]:
        """The admin ports. There are several only if ``--admin`` was repeated."""
        if self.admin_flags:
            return tuple(map(self._endpoint, self.admin_flags))
        if "SOS_ADMIN" in os.environ:
            endpoint = self._endpoint(os.environ["SOS_ADMIN"])
            if self.data_flag:
                return (replace(endpoint, check=partial(self._check_override, endpoint)),)
            return (endpoint,)
        if not self.directory:
            advice = "for a node at another address, give --data DIR, or set SOS_DATA or SOS_ADMIN"
            return (replace(self._endpoint(str(ADMIN_DEFAULT)), advice=advice),)
        address, why_default = self._address_of(self.directory)
        endpoint = self._endpoint(address)
        return (replace(endpoint, check=partial(self._check_cluster, endpoint, why_default)),)

    def refuse_conflict(self) -> None:
        """Call this before a change. Raises: CommandFailed if two clusters were named."""
        if self.conflict:
            fail(f"{self.conflict}, so nothing was changed: unset one, or give only --admin", 2)

    def describe(self) -> str:
        """Name the cluster for a question."""
        admin = None if self.s3_description else self.admins[0]
        return describe_cluster(cluster_at(admin), admin) if admin else self.s3_description

    def _address_of(self, data: str) -> tuple[str, str]:
        """Return the address that a directory stands for, and the reason if it is the default."""
        if (node := self.node) is None:
            return str(ADMIN_DEFAULT), f"no node's address can be read from {data!r}"
        # Scripts pass the --data of a stopped member for its keys alone.
        may_fall_back = self.data_flag and not directories.is_admin_port(node, ADMIN_DEFAULT)
        if may_fall_back and not directories.is_listening(data):
            return str(ADMIN_DEFAULT), f"the node of {data!r} is not at {node.admin_address}"
        can_pin = os.access(node.admin_certificate, os.R_OK) and not _is_ca_flag_given()
        return f"https://{node.admin_address}" if can_pin else node.admin_url, ""

    def _check_cluster(
        self, endpoint: AdminEndpoint, why_default: str, method: str, timeout_s: float
    ) -> None:
        """Raise AdminRefused unless ``endpoint`` belongs to the directory's cluster."""
        data = self.directory
        assert data is not None
        if method != "GET" and self.data_flag and directories.is_unused(data):
            raise AdminRefused(f"{data!r} is no node's data directory: check the path and mounts")
        if time.monotonic() - self._checked_s < _RECHECK_S:
            return
        try:
            found = cluster_at(endpoint, timeout_s)
        except AdminUnreachable as error:
            raise type(error)(f"{error} ({why_default})" if why_default else error) from error
        own = directories.cluster_of(data)
        if found and own not in (None, found):
            raise wrong_cluster(data, describe_cluster(found, endpoint))
        if why_default and self._checked_s == -math.inf:
            warn(f"{why_default}, so {endpoint} is used")
        if found:
            self._checked_s = time.monotonic()

    def _check_override(self, endpoint: AdminEndpoint, method: str, timeout_s: float) -> None:
        """Raise AdminRefused before a change if SOS_ADMIN and ``--data`` name two clusters."""
        assert self.directory is not None
        if self._checked_s == -math.inf and (own := directories.cluster_of(self.directory)):
            found, self._checked_s = cluster_at(endpoint, timeout_s), time.monotonic()
            if found not in (None, own):
                selected = describe_cluster(found, endpoint)
                self.conflict = f"SOS_ADMIN selects {selected}, not that of --data"
                if method == "GET":
                    warn(self.conflict)
        if self.conflict and method != "GET":
            raise AdminRefused(f"{self.conflict}: unset SOS_ADMIN, or give --admin")

    def _endpoint(self, text: str) -> AdminEndpoint:
        try:
            scheme, rest = split_scheme(text)
            if scheme == "https" and not re.search(r":[^\]]*\Z", rest):
                rest += ":443"  # as behind a proxy
            address = parse_address("127.0.0.1" + rest if rest.startswith(":") else rest)
        except ValueError as error:
            raise click.UsageError(f"--admin {text!r}: {error}") from error
        if scheme == "http" and _is_ca_flag_given():
            raise click.UsageError(f"--admin-ca needs HTTPS, but --admin is {text!r}")
        try:
            tls = client_context(self.ca) if scheme == "https" or (self.ca and not scheme) else None
        except ValueError as error:
            fail(f"--admin-ca {self.ca}: {error}", 2)
        may_pin = scheme != "http" and not _is_ca_flag_given()
        if may_pin and self.node and directories.is_admin_port(self.node, address):
            with suppress(ValueError):  # The node has no certificate, or this user cannot read it.
                tls = pinned_context(self.node.admin_certificate)
        secrets = available_secrets(self.directory)
        signers = {own: headers for own, headers in own_signer().items() if own not in secrets}
        return AdminEndpoint(
            host=address.host,
            port=address.port,
            tls=tls,
            token=self._token,
            secrets=(*secrets, *signers),
            signers=self.profile.signers if self.profile else signers,
            signer_origin=self.profile.origin if self.profile else KEY_VARIABLES,
            last_secret=self.profile.secret if self.profile else None,
        )

    @cached_property
    def _token(self) -> str:
        path = self.token_file
        try:
            return read_token(path) if path else parse_token(os.environ.get("SOS_ADMIN_TOKEN", ""))
        except ValueError as error:
            fail(f"{f'--admin-token-file {path}' if path else 'SOS_ADMIN_TOKEN'}: {error}", 2)


def current_target() -> Target:
    target = click.get_current_context().obj
    assert isinstance(target, Target), "the command needs a decorator of sos.cli.target.flags"
    return target


def cluster_at(admin: AdminEndpoint, timeout_s: float = RESPONSE_S_MAX) -> str | None:
    """Return the id of the node's cluster. Raises: AdminUnreachable, AdminRefused.

    The result is None if the node has no cluster or accepts none of the endpoint's credentials.
    Such a node also refuses every change.
    """
    try:
        response = send_request(admin, "GET", STATUS_PATH, timeout_s=timeout_s)
    except CredentialRefused:
        return None
    if response.status == 429 or response.status >= 500:
        raise AdminUnreachable(response.describe(admin))
    if not response.field("node"):
        raise not_a_node(admin)
    cluster_id: str | None = response.field("cluster_id")
    if cluster_id is not None and not re.fullmatch("([0-9a-f]{2})+", str(cluster_id)):
        raise not_a_node(admin)
    return cluster_id


def describe_cluster(cluster_id: str | None, address: object) -> str:
    return for_terminal(f"the cluster {f'{cluster_id} ' if cluster_id else ''}at {address}")


def wrong_cluster(data: str, found: str) -> AdminRefused:
    return AdminRefused(
        f"{data!r} does not belong to {found}, so the request was not sent: start the directory's "
        "node, or give --admin of the cluster that you mean"
    )


def _is_ca_flag_given() -> bool:
    source = click.get_current_context().get_parameter_source("admin_ca")
    return source is ParameterSource.COMMANDLINE
