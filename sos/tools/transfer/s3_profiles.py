"""Reads one profile from the shared AWS files, ``~/.aws/config`` and ``~/.aws/credentials``.

Source: AWS SDKs and Tools Reference Guide, "Shared config and credentials files".
"""

import os
from collections.abc import Mapping
from contextlib import suppress
from typing import Any
lazy import configparser  # Most commands read no profile.

from msgspec import Struct
lazy from botocore.configloader import build_profile_map

from sos.base.errors import StartRefused
from sos.base.text.redaction import repr_without
from sos.base.text.text_input import decode_text, trim
from sos.host.filesystem.user_files import read_file


class _Absent(StartRefused):
    """The profile does not exist, or one of its files cannot be opened."""


class AwsFiles(Struct, frozen=True):
    """The two files, in the forms that botocore's parsers return."""

    config: dict[str, Any]
    credentials: dict[str, dict[str, str]]
    merged: dict[str, Any]  # ``config``, with the profiles of both files


class Profile(Struct, frozen=True):
    """The settings of a profile. Those that are nested below ``s3`` replace the general ones."""

    name: str
    values: Mapping[str, str] = {}  # of both files
    sts_url: str = ""
    # A profile that `--profile` or another profile names overrides the keys in the variables.
    is_explicit: bool = False

    __repr__ = repr_without("values")

    def get(self, setting: str) -> str:
        return self.values.get(setting, "").strip()


class NamedEndpoint(Struct, frozen=True):
    origin: str  # Names the flag, variable or profile in a message.
    url: str
    is_of_profile: bool = False


def chosen_profile(environ: Mapping[str, str]) -> str:
    """The name of the profile that the environment selects, or "". Raises: StartRefused."""
    name = trim(environ.get("AWS_PROFILE", ""))
    other = trim(environ.get("AWS_DEFAULT_PROFILE", ""))
    if name and other and name != other:  # AWS's tools disagree on which one takes precedence.
        raise StartRefused(
            f"AWS_PROFILE is {name!r}, but AWS_DEFAULT_PROFILE is {other!r}: unset one of them"
        )
    return name or other


def has_key_variables(environ: Mapping[str, str]) -> bool:
    """Whether the environment has a key. It then takes precedence over that of AWS_PROFILE."""
    return bool(trim(environ.get("AWS_ACCESS_KEY_ID", "")))


def does_profile_apply(environ: Mapping[str, str], flag: str = "") -> bool:
    """Whether the settings of a profile apply.

    The default profile does not apply if variables hold the keys and nothing selects a profile,
    because it then probably describes another store.
    """
    is_named = flag or chosen_profile(environ) or environ.get("AWS_CONFIG_FILE")
    return bool(is_named) or not has_key_variables(environ)


def applicable_profile(environ: Mapping[str, str], flag: str = "") -> Profile:
    """Return the profile whose settings apply. ``flag`` is `--profile`. Raises: StartRefused."""
    if flag or not has_key_variables(environ):
        return read_profile(environ, flag)
    if does_profile_apply(environ):
        with suppress(_Absent):  # Keys in variables need no file.
            return read_profile(environ)
    return Profile("default")


def ignores_endpoints(environ: Mapping[str, str], profile: Profile) -> bool:
    """Whether the user has turned off the endpoints of variables and profiles."""
    variable = trim(environ.get("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS", ""))
    return (variable or profile.get("ignore_configured_endpoint_urls")).lower() == "true"


def s3_endpoints(environ: Mapping[str, str], profile: Profile) -> list[NamedEndpoint]:
    """Return the S3 endpoints that the user has named. The first one takes precedence.

    The endpoint of `--profile` is returned even if it is ignored, because it still says which
    cluster the user means.
    """
    url = profile.get("endpoint_url")
    if url and profile.is_explicit:
        return [NamedEndpoint("--profile", url, is_of_profile=True)]
    if ignores_endpoints(environ, profile):
        return []
    found = [
        NamedEndpoint(variable, text)
        for variable in ("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL")
        if (text := trim(environ.get(variable, "")))
    ]
    # Nobody has selected the default profile, so it counts only if nothing replaces its endpoint.
    if url and (chosen_profile(environ) or not found):
        found.append(NamedEndpoint(f"the AWS profile {profile.name!r}", url, is_of_profile=True))
    return found


def sts_endpoint(environ: Mapping[str, str], profile: Profile) -> str:
    """Return the configured STS endpoint, or "". An endpoint for S3 alone never counts."""
    if ignores_endpoints(environ, profile):
        return ""
    general = trim(environ.get("AWS_ENDPOINT_URL", ""))
    # As for S3, the flag overrides a variable that may have been left from another store.
    candidates = (profile.sts_url, general) if profile.is_explicit else (general, profile.sts_url)
    return next(filter(None, (trim(environ.get("AWS_ENDPOINT_URL_STS", "")), *candidates)), "")


def read_profile(environ: Mapping[str, str], explicit: str = "") -> Profile:
    """Read the profile ``explicit``, else the chosen one, else the default, which may be absent.

    Raises: StartRefused.
    """
    name = explicit or chosen_profile(environ) or "default"
    files = read_files(environ).merged
    values = files["profiles"].get(name, {})
    if not values and name != "default":
        config_path, keys_path = _paths(environ)
        raise _Absent(
            f"the AWS profile {name!r} is missing or empty: correct"
            f" {'its name' if explicit else 'AWS_PROFILE'}, or add"
            f" [profile NAME] to {config_path} or [NAME] to {keys_path}"
        )
    services = files["services"].get(values.get("services"), {})
    sts_url = _nested(services, "sts").get("endpoint_url") or values.get("endpoint_url", "")
    values = values | _nested(values, "s3") | _nested(services, "s3")
    return Profile(name, values, sts_url=sts_url.strip(), is_explicit=bool(explicit))


def read_files(environ: Mapping[str, str]) -> AwsFiles:
    """Raises: StartRefused."""
    sections, credentials = (_read_sections(path, environ) for path in _paths(environ))
    config: dict[str, Any] = {"profiles": {}, "services": {}}
    if sections:
        config = build_profile_map(sections)
    profiles = dict(config["profiles"])
    for name, section in credentials.items():
        profiles[name] = profiles.get(name, {}) | section
    return AwsFiles(config, credentials, config | {"profiles": profiles})


def _paths(environ: Mapping[str, str]) -> tuple[str, str]:
    return (
        environ.get("AWS_CONFIG_FILE") or "~/.aws/config",
        environ.get("AWS_SHARED_CREDENTIALS_FILE") or "~/.aws/credentials",
    )


def _nested(section: Mapping[str, str], service: str) -> dict[str, str]:
    pairs = (line.partition("=") for line in section.get(service, "").splitlines())
    return {name.strip(): value for name, equals, value in pairs if equals}


def _read_sections(path: str, environ: Mapping[str, str]) -> dict[str, dict[str, str]]:
    home = environ.get("HOME") or environ.get("USERPROFILE")
    if home and path.startswith("~/"):
        path = os.path.join(home, path.removeprefix("~/"))
    if not os.path.exists(path):
        return {}
    try:
        content = read_file(path)
    except ValueError as error:
        raise _Absent(f"cannot read {path}: {error}") from error
    parser = configparser.RawConfigParser(strict=False)
    # The parser's own messages quote the line, which may hold a secret.
    try:
        parser.read_string(decode_text(content))
    except ValueError as error:
        raise StartRefused(f"cannot read {path}: {error}") from error
    except configparser.MissingSectionHeaderError as error:
        raise StartRefused(
            f"cannot read {path}: line {error.lineno} must follow a heading such as [default]"
        ) from None
    except configparser.ParsingError as error:
        raise StartRefused(
            f"cannot read {path}: line {error.errors[0][0]} is not NAME = VALUE"
        ) from None
    return {
        heading: {name: text for name, text in parser.items(heading) if text}
        for heading in parser.sections()
    }
