"""Chooses the one source of a command's keys, in the order of boto3 and the AWS CLI.

1. The key variables, unless the profile is explicit.
2. ``role_arn``, with the keys of ``source_profile`` or ``credential_source``.
3. ``role_arn``, with ``web_identity_token_file``.
4. The keys in the credentials file.
5. ``credential_process``.
6. The keys in the config file.

A source that SOS does not support is an error. Continuing with a later source would sign as another
identity than the one that the user means. SOS never contacts an instance metadata service.
"""

from __future__ import annotations

import shlex
from collections.abc import Callable, Mapping
from typing import Final

from sos.base.errors import StartRefused
from sos.base.text.text_input import trim
from sos.base.values import value
from sos.tools.transfer.s3_keys import KeySource, ProcessKeys, StoredKeys, VariableKeys
from sos.tools.transfer.s3_profiles import (
    ACCESS_KEY_SETTING,
    Profile,
    has_key_variables,
    read_profile,
)
from sos.tools.transfer.s3_roles import AssumedRole, Role, StsSettings, WebIdentityRole

_CHAIN_MAX: Final = 32
_TOKEN_FILE: Final = "web_identity_token_file"  # noqa: S105 - only the setting's name
_VARIABLE_ROLE: Final = "the role in AWS_ROLE_ARN (it takes precedence over a profile's keys)"


def choose_key_source(
    environ: Mapping[str, str],
    profile: Profile,
    store: str,
    find_sts: Callable[[Role], StsSettings],
) -> KeySource:
    """Return the source without loading its keys. Raises: StartRefused.

    ``find_sts`` is called only for a role. Every role of a chain is assumed at that one endpoint.
    """
    if has_key_variables(environ) and not profile.is_explicit:
        return VariableKeys(environ)
    chooser = _Chooser(environ, find_sts)
    source = chooser.role(profile, ()) if _has_source_role(profile) else chooser.direct(profile)
    if source is None:
        instead = "" if profile.is_explicit else "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or "
        raise StartRefused(
            f"no keys for {store} are given, and the AWS profile {profile.name!r} has none: set"
            f" {instead}a profile that has keys. For the role of an instance or a pod, see"
            " `sos help profiles`"
        )
    return source


@value(kw_only=False)
class _Chooser:
    environ: Mapping[str, str]
    find_sts: Callable[[Role], StsSettings]

    def role(self, profile: Profile, users: tuple[str, ...]) -> KeySource:
        """Return a role that other keys assume. ``users`` are the profiles that led to this one."""
        if profile.get("mfa_serial"):
            raise _unsupported(profile, "mfa_serial")
        options = {"ExternalId": profile.get("external_id"), "DurationSeconds": _duration(profile)}
        role = Role(_role_of(profile), profile.get("role_arn"), profile.get("role_session_name"))
        source = self._role_source(profile, (*users, profile.name))
        return AssumedRole(role, options, source, self.find_sts(role))

    def direct(self, profile: Profile) -> KeySource | None:
        """Return the first of the profile's sources that needs no other keys."""
        if token_file := self._web_setting(profile, _TOKEN_FILE):
            if not (arn := self._web_setting(profile, "role_arn")):
                raise _invalid(profile, "has a web identity token, but no role: add role_arn")
            origin = _role_of(profile) if arn == profile.get("role_arn") else _VARIABLE_ROLE
            role = Role(origin, arn, self._web_setting(profile, "role_session_name"))
            return WebIdentityRole(role, token_file, self.find_sts(role))
        # Programs that sign in for the user store these settings beside their own process.
        has_process = bool(profile.get("credential_process"))
        for setting in ("sso_session", "sso_start_url"):
            if profile.get(setting) and not has_process:
                raise _unsupported(profile, setting)
        if profile.in_credentials.get(ACCESS_KEY_SETTING):
            return StoredKeys(self.environ, profile)
        if has_process:
            return ProcessKeys(self.environ, profile)
        if profile.get("login_session"):
            raise _unsupported(profile, "login_session")
        if profile.in_config.get(ACCESS_KEY_SETTING):
            return StoredKeys(self.environ, profile)
        return None

    def _role_source(self, profile: Profile, chain: tuple[str, ...]) -> KeySource:
        name = profile.get("source_profile")
        provider = profile.get("credential_source")
        if bool(name) == bool(provider):
            raise _invalid(
                profile,
                f"has role_arn: give it one of source_profile, credential_source and {_TOKEN_FILE}",
            )
        if provider:
            if provider.lower() != "environment":
                raise _unsupported(profile, f"the credential_source {provider!r}")
            if not has_key_variables(self.environ):
                raise _invalid(
                    profile,
                    "takes its keys from the environment: set AWS_ACCESS_KEY_ID and"
                    " AWS_SECRET_ACCESS_KEY, and give the profile with --profile",
                )
            return VariableKeys(self.environ)
        source = read_profile(self.environ, name)
        # A source with stored keys ends the chain, so a profile may be its own source.
        has_keys = bool(source.get(ACCESS_KEY_SETTING) or source.get("aws_secret_access_key"))
        if name in chain and not (name == profile.name and has_keys):
            loop = " > ".join(map(repr, (*chain, name)))
            raise _invalid(profile, f"is in a loop of source_profile ({loop}): end it with keys")
        if len(chain) > _CHAIN_MAX:
            raise _invalid(profile, f"follows over {_CHAIN_MAX} roles: shorten the chain")
        if _has_source_role(source) and not has_keys:
            return self.role(source, chain)
        if (keys := self.direct(source)) is None:
            raise _invalid(profile, f"has the source_profile {name!r}, which has no keys: add them")
        return keys

    def _web_setting(self, profile: Profile, setting: str) -> str:
        variable = "" if profile.is_explicit else self.environ.get(f"AWS_{setting.upper()}", "")
        return trim(variable) or profile.get(setting)


def _role_of(profile: Profile) -> str:
    return f"the role of the AWS profile {profile.name!r}"


def _has_source_role(profile: Profile) -> bool:
    return bool(profile.get("role_arn")) and not profile.get(_TOKEN_FILE)


def _duration(profile: Profile) -> str:
    text = profile.get("duration_seconds")
    if text and not (text.isascii() and text.isdigit()):
        raise _invalid(profile, f"has the duration_seconds {text!r}: give a number, such as 3600")
    return text


def _invalid(profile: Profile, problem: str) -> StartRefused:
    return StartRefused(f"the AWS profile {profile.name!r} {problem}")


def _unsupported(profile: Profile, setting: str) -> StartRefused:
    return _invalid(
        profile,
        f"has {setting}, which SOS does not support: with the AWS CLI 2, use a new profile with"
        " `credential_process = aws configure export-credentials --profile"
        f" {shlex.quote(profile.name)}`",
    )
