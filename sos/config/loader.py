"""Loads a node's configuration from a TOML file, ``SOS_*`` variables and flags.

Flags override variables, which override the file. The loader reports all problems at once, each
with its source.
"""

import difflib
import os
import re
import tomllib
import unicodedata
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

from sos.base.errors import ConfigProblems
from sos.base.text.text_input import decode_text, trim
from sos.config.assembly import Draft, build_config
from sos.config.drive_paths import INSIDE_RESTORE
from sos.config.model import SETTINGS, Config
from sos.config.parsers import COMMAND
from sos.config.secret_text import without_keys
from sos.config.service_variables import is_service_variable
from sos.config.settings import Setting
from sos.host.cpu.cpu_count import usable_cpus
from sos.host.filesystem.user_files import read_file, resolve_path

_BY_KEY: Final = {setting.key: setting for setting in SETTINGS}
_BY_ENV: Final = {setting.variable: setting for setting in SETTINGS}
_BY_FLAG: Final = {
    setting.option.flag: setting for setting in SETTINGS if not setting.option.is_secret
}
_TLS_FILES: Final = tuple(
    setting for setting in SETTINGS if setting.name in ("tls_ca", "tls_cert", "tls_key")
)
# The file's name, and the variables of other commands that may run in the same shell.
_OTHER_ENV: Final = (
    INSIDE_RESTORE,
    "SOS_CONFIG",
    "SOS_ADMIN_CA",
    "SOS_CONFIRM",
    "SOS_ACCEPT_LOSS",
    "SOS_ACCEPT_LOST_SETTINGS",
    "SOS_IGNORE_MINIO_WRITES",
    "SOS_BACKUP_PASSPHRASE",
    "SOS_BACKUP_PASSPHRASE_FILE",
    "SOS_OIDC_CLIENT_SECRET",
    "SOS_OIDC_CLIENT_SECRET_FILE",
)
_MINIO_CREDENTIAL: Final = re.compile(
    r"MINIO_(ROOT_USER|ROOT_PASSWORD|ACCESS_KEY|SECRET_KEY|KMS_SECRET_KEY)(_FILE)?"
)
# Variables of the test harness, and those that Kubernetes sets for a Service named "sos".
_FOREIGN_ENV: Final = ("SOS_SIM_", "SOS_TEST_", "SOS_SERVICE_", "SOS_PORT")
# Word processors and web pages put these in place of quotation marks and spaces.
_TYPOGRAPHIC: Final = re.compile("[\u2018\u2019\u201c\u201d\u201e\u00a0\u200b\ufeff]")


def load(
    flags: Mapping[str, str | Sequence[str]],
    *,
    file: str | None = None,
    environment: Mapping[str, str] | None = None,
    cores: int | None = None,
) -> Config:
    """Load the effective configuration.

    ``flags`` holds the flags that were given, by name without the leading dashes. A repeated flag
    has a sequence of values.

    Raises: ConfigProblems with every problem found.
    """
    config, draft = load_draft(flags, file=file, environment=environment, cores=cores)
    if draft.problems or config is None:
        raise ConfigProblems(draft.problems)
    return config


def load_draft(
    flags: Mapping[str, str | Sequence[str]],
    *,
    file: str | None = None,
    environment: Mapping[str, str] | None = None,
    cores: int | None = None,
) -> tuple[Config | None, Draft]:
    """Like ``load``, but return the problems in the draft, beside the settings that are valid.

    No node may run with that configuration if there is a problem.
    """
    environment = os.environ if environment is None else environment
    draft = Draft()
    if file is None:
        file = environment.get("SOS_CONFIG")
    try:
        if file:
            _read_file(file, draft)
    except ConfigProblems as error:
        return None, Draft(problems=list(error.problems))
    from_file = dict(draft.sources)
    _read_environment(environment, draft)
    _read_flags(flags, draft)
    # An unset shell variable must not turn a certificate off. The file may have empty values,
    # because `sos config check` prints them.
    for setting in _TLS_FILES:
        is_overridden = draft.sources.get(setting.key) != from_file.get(setting.key)
        if is_overridden and not draft.given[setting.section][setting.name]:
            draft.refuse_empty(setting.key)
    return build_config(draft, cores=cores or usable_cpus()), draft


def _read_environment(environment: Mapping[str, str], draft: Draft) -> None:
    for name, text in sorted(environment.items()):
        if name in _BY_ENV:
            _parse_into(draft, _BY_ENV[name], text, f"environment {name}")
        elif name.startswith("SOS_"):
            is_foreign = name.startswith(_FOREIGN_ENV) or is_service_variable(name, text)
            if name not in _OTHER_ENV and not is_foreign:
                draft.problems.append(f"environment {name}: {_no_such_setting(name, _BY_ENV)}")
        elif text and _MINIO_CREDENTIAL.fullmatch(name):
            draft.warnings.append(f"{name} is ignored: only `sos minio server` reads it")
        elif trim(name) in _BY_ENV:
            draft.warnings.append(
                f"environment {name!a} is ignored: a byte order mark or blank precedes its name"
            )


def _read_flags(flags: Mapping[str, str | Sequence[str]], draft: Draft) -> None:
    """The last value of a repeated flag wins, unless its format accumulates."""
    for name, given in flags.items():
        texts = [given] if isinstance(given, str) else given
        flag = f"--{name}"
        setting = _BY_FLAG[flag]
        if setting.key == "node.data":
            draft.data_flags = texts
        elif setting.option.format.accumulates:
            texts = [",".join(texts)]
        elif setting.option.format.is_list and len(set(texts)) > 1:
            draft.warnings.append(
                f"{flag} is given {len(texts)} times and only the last counts; "
                "give one list with commas"
            )
        _parse_into(draft, setting, texts[-1], flag)


def _parse_into(draft: Draft, setting: Setting, text: str, source: str) -> None:
    """Store the parsed ``text``, replacing the value of a weaker source, or record the problem."""
    value_format = setting.option.format
    try:
        if value_format.is_path:
            paths = text.split(",") if value_format.is_list else [text]
            cleaned = ",".join(_expand_path(draft, path, source) for path in paths)
        else:
            cleaned = text if value_format.keeps_blanks else trim(text)
        draft.given[setting.section][setting.name] = value_format.parse(cleaned)
        draft.sources[setting.key] = source
    except ValueError as error:
        shown = "" if setting.option.is_secret else f" {without_keys(text)!r}"
        draft.problems.append(f"{source}{shown}: {error}")
        draft.invalid_keys.add(setting.key)


def _expand_path(draft: Draft, path: str, source: str) -> str:
    """Trim ``path`` and expand ``~``. A path that exists as typed is kept, with a warning."""
    return resolve_path(path, lambda warning: draft.warnings.append(f"{source}: {warning}"))


def _no_such_setting(name: str, known: Iterable[str]) -> str:
    by_lower = {known_name.lower(): known_name for known_name in known}
    close = difflib.get_close_matches(name.lower(), by_lower, n=1, cutoff=0.85)
    return "no such setting" + (f"; did you mean {by_lower[close[0]]}?" if close else "")


def _read_file(path: str, draft: Draft) -> None:
    """Read the TOML file into ``draft``.

    Raises: ConfigProblems at once if the file is unreadable. Further checks would report settings
    as missing that the file may contain.
    """
    try:
        if not (path := _expand_path(draft, path, "config file")):
            return
        document = _parse_toml(decode_text(read_file(path)))
    except ValueError as error:
        raise ConfigProblems([f"config file {path}: cannot be read: {error}"]) from error
    source = f"config file {path}"
    for section, rows in document.items():
        if not isinstance(rows, dict):
            draft.problems.append(
                f"{source}: {section}: no such setting; settings follow a heading such as [node]"
            )
            continue
        for name, value in rows.items():
            key = f"{section}.{name}"
            if key not in _BY_KEY:
                draft.problems.append(f"{source}: {key}: {_no_such_setting(key, _BY_KEY)}")
            elif _BY_KEY[key].option.format is COMMAND and not isinstance(value, str):
                draft.problems.append(f"{source}: {key}: expected the command as one string")
            else:
                _parse_into(draft, _BY_KEY[key], _text(value), f"{source}: {key}")


def _parse_toml(text: str) -> dict[str, Any]:
    """Raises: ValueError with the position, and the character there if it is hard to see."""
    try:
        return tomllib.loads(text)
    except RecursionError:
        raise ValueError("values are nested too deeply") from None
    except tomllib.TOMLDecodeError as error:
        position = re.search(r"at line (\d+)", str(error))
        line = text.split("\n")[int(position[1]) - 1] if position else ""
        if found := _TYPOGRAPHIC.search(line):
            name = unicodedata.name(found[0]).lower()
            raise ValueError(f"{error}: the line has a {name}; retype it in ASCII") from error
        if line.startswith("```"):
            raise ValueError(f"{error}: remove the Markdown code fence") from error
        if str(error).startswith(("Unescaped", "Invalid hex value")):
            raise ValueError(f"{error}: put text with backslashes in 'single quotes'") from error
        if str(error).startswith(("Invalid value", "Expected newline")):
            raise ValueError(f"{error}: text and sizes need quotation marks") from error
        raise


def _text(value: object) -> str:
    """Convert a TOML value to flag syntax: commas join a list, and a table becomes NAME=VALUE."""
    if isinstance(value, bool):
        return "1" if value else "0"
    if isinstance(value, list):
        return ",".join(_text(item) for item in value)
    if isinstance(value, dict):
        return ",".join(f"{name}={_text(item)}" for name, item in value.items())
    return str(value)
