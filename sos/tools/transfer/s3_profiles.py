"""Reads one profile from the shared AWS files, ``~/.aws/config`` and ``~/.aws/credentials``.

Source: AWS SDKs and Tools Reference Guide, "Shared config and credentials files".
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import field
from typing import Final, NamedTuple

from sos.base.errors import StartRefused
from sos.base.text.text_input import decode_text, trim
from sos.base.values import value
from sos.host.filesystem.user_files import read_file

ACCESS_KEY_SETTING: Final = "aws_access_key_id"


@value(kw_only=False)
class Profile:
    """The settings of a profile. Those that are nested below ``s3`` replace the general ones."""

    name: str
    values: Mapping[str, str] = field(default_factory=dict, repr=False)  # of both files
    # The profile's section in each file. A key, its secret and its token come from one of them.
    in_credentials: Mapping[str, str] = field(default_factory=dict, repr=False)
    in_config: Mapping[str, str] = field(default_factory=dict, repr=False)
    sts_url: str = ""
    # A profile that `--profile` or another profile names overrides the keys in the variables.
    is_explicit: bool = False

    def get(self, setting: str) -> str:
        return self.values.get(setting, "").strip()


class NamedEndpoint(NamedTuple):
    origin: str  # Names the flag, variable or profile in a message.
    url: str
    is_of_profile: bool = False


def chosen_profile(environ: Mapping[str, str]) -> str:
    """The name of the profile that the environment selects, or "" if it selects none."""
    return trim(environ.get("AWS_PROFILE") or environ.get("AWS_DEFAULT_PROFILE") or "")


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
        with suppress(StartRefused):  # Keys in variables need no file.
            return read_profile(environ)
    return Profile("default")


def s3_endpoints(environ: Mapping[str, str], profile: Profile) -> list[NamedEndpoint]:
    """Return the S3 endpoints that the user has named. The first one takes precedence."""
    url = profile.get("endpoint_url")
    if url and profile.is_explicit:
        return [NamedEndpoint("--profile", url, is_of_profile=True)]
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
    ignores = environ.get("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS")
    if (ignores or profile.get("ignore_configured_endpoint_urls")).lower() == "true":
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
    config_path = environ.get("AWS_CONFIG_FILE") or "~/.aws/config"
    keys_path = environ.get("AWS_SHARED_CREDENTIALS_FILE") or "~/.aws/credentials"
    config = _read_sections(config_path, environ)
    keys = _read_sections(keys_path, environ)
    headings = (f"profile {name}", name) if name == "default" else (f"profile {name}",)
    values: dict[str, str] = {}
    in_config: Mapping[str, str] = {}
    for heading, section in config.items():
        if heading in headings:
            values |= section
            in_config = section if ACCESS_KEY_SETTING in section else in_config
    values |= keys.get(name, {})
    if not values and name != "default":
        raise StartRefused(
            f"the AWS profile {name!r} is missing or empty: correct"
            f" {'its name' if explicit else 'AWS_PROFILE'}, or add"
            f" [profile NAME] to {config_path} or [NAME] to {keys_path}"
        )
    services = config.get(f"services {values.get('services', '')}", {})
    sts_url = _nested(services, "sts").get("endpoint_url") or values.get("endpoint_url", "")
    return Profile(
        name,
        values | _nested(values, "s3") | _nested(services, "s3"),
        in_credentials=keys.get(name, {}),
        in_config=in_config,
        sts_url=sts_url.strip(),
        is_explicit=bool(explicit),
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
    import configparser  # Most commands read no profile.

    parser = configparser.RawConfigParser(strict=False)
    # The parser's own messages quote the line, which may hold a secret.
    try:
        parser.read_string(decode_text(read_file(path)))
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
    return {_unquoted(heading): dict(parser[heading]) for heading in parser.sections()}


def _unquoted(heading: str) -> str:
    return " ".join(word.strip("\"'") for word in heading.split())
