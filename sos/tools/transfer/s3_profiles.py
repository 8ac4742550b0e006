"""Reads one profile from the shared AWS files, ``~/.aws/config`` and ``~/.aws/credentials``.

Source: AWS SDKs and Tools Reference Guide, "Shared config and credentials files".
"""

from __future__ import annotations

import configparser
import os
from collections.abc import Mapping
from dataclasses import dataclass, field

from sos.base.errors import StartRefused
from sos.base.text.text_input import decode_text, trim
from sos.host.filesystem.user_files import read_file


@dataclass(frozen=True, slots=True)
class Profile:
    """The settings of a profile. Those that are nested below ``s3`` replace the general ones."""

    name: str
    values: Mapping[str, str] = field(default_factory=dict, repr=False)

    def get(self, setting: str) -> str:
        return self.values.get(setting, "").strip()


def chosen_profile(environ: Mapping[str, str]) -> str:
    """The name of the profile that the environment selects, or "" if it selects none."""
    return trim(environ.get("AWS_PROFILE") or environ.get("AWS_DEFAULT_PROFILE") or "")


def read_profile(environ: Mapping[str, str]) -> Profile:
    """Read the chosen profile, or else the default one, which may be absent.

    Raises: StartRefused.
    """
    name = chosen_profile(environ) or "default"
    config_path = environ.get("AWS_CONFIG_FILE") or "~/.aws/config"
    keys_path = environ.get("AWS_SHARED_CREDENTIALS_FILE") or "~/.aws/credentials"
    config, keys = _read_sections(config_path, environ), _read_sections(keys_path, environ)
    values = config.get(f"profile {name}", {}) | keys.get(name, {})
    if name == "default":
        values = config.get(name, {}) | values
    elif not values:
        raise StartRefused(
            f"the AWS profile {name!r} is missing or empty: correct AWS_PROFILE, or add"
            f" [profile NAME] to {config_path} or [NAME] to {keys_path}"
        )
    services = config.get(f"services {values.get('services', '')}", {})
    return Profile(name, values | _nested_s3(values) | _nested_s3(services))


def _nested_s3(section: Mapping[str, str]) -> dict[str, str]:
    pairs = (line.partition("=") for line in section.get("s3", "").splitlines())
    return {name.strip(): value for name, equals, value in pairs if equals}


def _read_sections(path: str, environ: Mapping[str, str]) -> dict[str, dict[str, str]]:
    home = environ.get("HOME") or environ.get("USERPROFILE")
    if home and path.startswith("~/"):
        path = os.path.join(home, path.removeprefix("~/"))
    if not os.path.exists(path):
        return {}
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
