"""Turns a command's flags and variables into the cluster that the command acts on.

A restored copy has the root key of its original, so a valid signature does not identify a cluster.
Before the first request to either port, the clusters that the sources name are therefore compared.
If a flag names a cluster, the variables do not count, except for one that provides the port.
A flag chooses the store even if that store does not answer, so such a variable is used only as a
way to reach the flag's cluster.
"""

import math
import os
import re
import time
from contextlib import suppress
from copy import replace
from dataclasses import dataclass, field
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
)
from sos.admin.endpoint import KEY_VARIABLES, AdminEndpoint, client_context, pinned_context
from sos.base.errors import StartRefused
from sos.cli.credentials import available_secrets, own_signer
from sos.cli.options import CommandFailed, fail, warn
from sos.cli.target import directories
from sos.cli.target.agreement import Agreement
from sos.cli.target.effects import Effect
from sos.cli.target.profile import ProfileKey, chosen_profile_key
from sos.cli.target.sources import (
    Finding,
    Source,
    admin_source,
    directory_source,
    identify_admin,
    read_cluster_id,
    verified_name,
)
from sos.config.addresses_file import NodeAddresses, read_addresses
from sos.config.admin_token import read_token
from sos.config.secret_text import parse_token
from sos.host.imports import preload
from sos.net.address import ADMIN_DEFAULT, parse_address, split_scheme
from sos.tools.transfer.s3_profiles import (
    NamedEndpoint,
    Profile,
    does_profile_apply,
    read_profile,
    s3_endpoints,
)
lazy from sos.cli.target.aws_sources import s3_source
lazy from sos.tools.transfer.s3_settings import S3Settings, settings_from_environment

_RECHECK_S: Final = 5.0  # Another cluster can take over the address while a command waits.


@dataclass(kw_only=True)
class Target:
    """The cluster of the running command. See "Finding the node" in the command-line reference."""

    admin_flags: tuple[str, ...]
    data_flag: str | None
    ca: str | None
    token_file: str | None
    uses_sos_data: bool
    endpoint_flag: str | None = None
    profile_flag: str = ""
    uses_aws_variables: bool = False
    effect: Effect = Effect.NONE
    s3_description: str = field(default="", init=False)  # ``s3_settings`` records its choice.
    _is_compared: bool = field(default=False, init=False)
    _checked_s: float = field(default=-math.inf, init=False)

    @cached_property
    def agreement(self) -> Agreement:
        return Agreement(self.effect)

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
        if self.profile_flag:
            return ProfileKey(self.profile_flag, is_flag=True)
        return chosen_profile_key() if self.is_admin_given and self.uses_aws_variables else None

    @cached_property
    def admins(self) -> tuple[AdminEndpoint, ...]:
        """The admin ports. There are several only if ``--admin`` was repeated.

        Raises: CommandFailed, for a change while the sources name different clusters.
        """
        ports = self._choose_admins()
        self.compare(ports[0][0])
        return tuple(
            replace(endpoint, check=partial(self._check_port, source, endpoint))
            for source, endpoint in ports
        )

    def compare(self, used: Source) -> None:
        """Compare the sources, once for both ports. Raises: CommandFailed."""
        if self._is_compared or self.effect is Effect.NONE:
            return
        self._is_compared = True
        flags = self._flag_sources()
        profile = next((source for source in flags if source.origin == "--profile"), None)
        # A directory with only keys does not say which cluster is meant.
        is_named_by_flag = not used.is_flag and any(
            verified_name(self.agreement.identify(source)) for source in flags if source != profile
        )
        # A profile has no admin address. A variable or the default may provide another store's.
        is_default = used.origin == "--data" and self.node is None and not self._own_cluster_name()
        if profile and not is_named_by_flag and (is_default or not used.is_flag):
            self.agreement.compare(used, flags, required=profile)
        elif used.is_flag or is_named_by_flag:
            self.agreement.compare(used, flags)
        else:
            self.agreement.compare(used, flags + self._variable_sources())

    @cached_property
    def aws_sources(self) -> list[Source]:
        """The S3 ports of ``--profile``, else of the AWS variables. The first takes precedence."""
        if not (self.uses_aws_variables or self.profile_flag):
            return []
        named = s3_endpoints(os.environ, self._aws_profile)
        if not self.uses_aws_variables:
            named = [endpoint for endpoint in named if endpoint.origin == "--profile"]
        return list(map(self.s3_source, named))

    def s3_source(self, named: NamedEndpoint) -> Source:
        preload(["sos.cli.target.aws_sources"])
        return s3_source(named, self._aws_profile)

    def aws_settings(self, url: str | None) -> S3Settings:
        """Return the settings that the AWS variables and the profile give. Raises: StartRefused."""
        flag = self.profile_flag
        return settings_from_environment(url, os.environ, profile_flag=flag)

    def admin_source(self, origin: str, text: str) -> Source:
        return admin_source(origin, self._endpoint(text))

    def directory_source(self) -> Source:
        """The source of ``directory``, which must exist."""
        assert self.directory is not None
        if self.data_flag:
            return directory_source("--data", self.directory)
        has_variable = self.uses_sos_data and os.environ.get("SOS_DATA", "").strip()
        return directory_source("SOS_DATA" if has_variable else "the local node", self.directory)

    def describe(self) -> str:
        """Name the cluster for a question."""
        admin = None if self.s3_description else self.admins[0]
        return describe_cluster(cluster_at(admin), admin) if admin else self.s3_description

    @cached_property
    def _profile_or_error(self) -> Profile | StartRefused:
        if not does_profile_apply(os.environ, self.profile_flag):
            return Profile("default")
        try:
            return read_profile(os.environ, self.profile_flag)
        except StartRefused as error:
            if self.profile_flag:
                fail(str(error), 2)
            return error

    @property
    def _aws_profile(self) -> Profile:
        found = self._profile_or_error
        return found if isinstance(found, Profile) else Profile("default")

    def _flag_sources(self) -> list[Source]:
        found = [self.admin_source("--admin", text) for text in self.admin_flags]
        if self.data_flag:
            found.append(self.directory_source())
        if self.endpoint_flag:
            found.append(self.s3_source(NamedEndpoint("--endpoint", self.endpoint_flag)))
        if self.profile_flag:
            found += (source for source in self.aws_sources if source.is_flag)
        return found

    def _variable_sources(self) -> list[Source]:
        found = []
        if text := os.environ.get("SOS_ADMIN"):
            with suppress(click.ClickException):  # A malformed variable names nothing.
                found.append(self.admin_source("SOS_ADMIN", text))
        has_data = self.uses_sos_data and os.environ.get("SOS_DATA", "").strip()
        if has_data and (data := directories.default_directory()):
            found.append(directory_source("SOS_DATA", data))
        if self.uses_aws_variables and isinstance(error := self._profile_or_error, StartRefused):
            found.append(Source("the AWS profile", str(error), Finding.UNKNOWN))
        return found + self.aws_sources

    def _choose_admins(self) -> list[tuple[Source, AdminEndpoint]]:
        if self.admin_flags:
            return [self._port("--admin", self._endpoint(text)) for text in self.admin_flags]
        if "SOS_ADMIN" in os.environ:
            source, endpoint = self._port("SOS_ADMIN", self._endpoint(os.environ["SOS_ADMIN"]))
            if not (reason := self._why_overridden(source, endpoint)):
                return [(source, endpoint)]
            warn(for_terminal(f"{source} is ignored, because {reason}"))
        if not self.directory:
            advice = "for a node at another address, give --data DIR, or set SOS_DATA or SOS_ADMIN"
            endpoint = replace(self._endpoint(str(ADMIN_DEFAULT)), advice=advice)
            return [self._port("the default address", endpoint)]
        address, why_default = self._address_of(self.directory)
        endpoint = self._endpoint(address)
        checked = replace(endpoint, check=partial(self._check_cluster, endpoint, why_default))
        source = self.directory_source()
        if directories.cluster_of(self.directory) is None:  # Only the node can name its cluster.
            source = admin_source(source.origin, endpoint)
        return [(source, checked)]

    @staticmethod
    def _port(origin: str, endpoint: AdminEndpoint) -> tuple[Source, AdminEndpoint]:
        return admin_source(origin, endpoint), endpoint

    def _why_overridden(self, variable: Source, endpoint: AdminEndpoint) -> str:
        """Return why the node of ``--data`` replaces SOS_ADMIN, or "" if it does not.

        SOS_ADMIN chooses a member of the directory's cluster. If SOS_ADMIN does not name its
        cluster, it is used only for lack of the directory's node, and ``_check_port`` checks it.
        """
        if not self.data_flag or self.effect is Effect.NONE:
            return ""
        if not (own := self._own_cluster_name()):
            return ""
        if name := verified_name(self.agreement.identify(variable)):
            return "" if name == own else "--data belongs to another cluster"
        is_same_port = self.node is not None and directories.is_admin_port(self.node, endpoint)
        if not is_same_port and self._may_answer_locally(own):
            return "it cannot be shown to belong to the cluster of --data"
        return ""

    def _own_cluster_name(self) -> str | None:
        return verified_name(self.agreement.probe(self.directory_source()))

    def _may_answer_locally(self, own: str) -> bool:
        """Whether the recorded address has a node that is not of another cluster than ``own``."""
        if self.node is None:
            return False
        try:
            local = self.admin_source("--data", self._recorded_address(self.node))
        except click.UsageError:  # --admin-ca is meant for SOS_ADMIN, and the node has no HTTPS.
            return False
        found = self.agreement.identify(local)
        return found in (Finding.SILENT, Finding.HIDDEN) or verified_name(found) == own

    def _check_port(
        self, source: Source, endpoint: AdminEndpoint, method: str, timeout_s: float
    ) -> None:
        """Identify a node that gave no answer during the comparison. Raises: AdminRefused."""
        if endpoint.check is not None:
            endpoint.check(method, timeout_s)
        if self.agreement.needs(source):
            try:
                found = identify_admin(replace(endpoint, check=None), timeout_s)
                self.agreement.add(source, found)
            except CommandFailed as error:
                raise AdminRefused(error.message) from error

    def _address_of(self, data: str) -> tuple[str, str]:
        """Return the address that a directory stands for, and the reason if it is the default."""
        if (node := self.node) is None:
            return str(ADMIN_DEFAULT), f"no node's address can be read from {data!r}"
        # Scripts pass the --data of a stopped member for its keys alone.
        may_fall_back = self.data_flag and not directories.is_admin_port(node, ADMIN_DEFAULT)
        if may_fall_back and not directories.is_listening(data):
            return str(ADMIN_DEFAULT), f"the node of {data!r} is not at {node.admin_address}"
        return self._recorded_address(node), ""

    @staticmethod
    def _recorded_address(node: NodeAddresses) -> str:
        can_pin = os.access(node.admin_certificate, os.R_OK) and not _is_ca_flag_given()
        return f"https://{node.admin_address}" if can_pin else node.admin_url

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
        secrets = () if self.profile_flag else available_secrets(self.directory)
        signers = {own: headers for own, headers in own_signer().items() if own not in secrets}
        return AdminEndpoint(
            host=address.host,
            port=address.port,
            tls=tls,
            token=self._token,
            secrets=(*secrets, *signers),
            signers=self.profile.signers if self.profile else signers,
            signer_origin=self.profile.origin if self.profile else KEY_VARIABLES,
            is_profile_flag=bool(self.profile_flag),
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
        return read_cluster_id(admin, timeout_s)
    except CredentialRefused:
        return None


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
