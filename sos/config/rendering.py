"""Renders settings for people: `sos config check` and ``--help``. Pure."""

import json

from sos.base.limits import GIB, KIB, MIB
from sos.config.model import SETTINGS, Config
from sos.config.parsers import Seed
from sos.config.settings import Setting


def describe(config: Config) -> str:
    """The configuration as a TOML file that ``load`` accepts. Secrets show only as set or not."""
    sections: dict[str, list[str]] = {}
    for setting in SETTINGS:
        if setting.section == "test" and not config.test.enabled:
            continue
        lines = sections.setdefault(setting.section, [])
        value = setting.value_in(config)
        if setting.option.is_secret:
            lines.append(f"# {setting.name}: {'set' if value else 'not set'}")
        # A secret's file is omitted, because the secret shows as set. Empty values are omitted,
        # because the loader would reject an empty list of nodes.
        elif setting.section != "secrets" and value not in ((), None):
            lines.append(f"{setting.name} = {toml_value(value)}")
    sections["secrets"] = sections.pop("secrets")  # This section comes last.
    tables = (f"[{section}]\n" + "\n".join(lines) for section, lines in sections.items())
    return "".join(f"# warning: {text}\n" for text in config.warnings) + "\n\n".join(tables)


def toml_value(value: object) -> str:
    """The value of a setting in TOML syntax."""
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, int | float):
        return str(value)
    if isinstance(value, tuple):
        items = (
            f"{item.name}={item.address}" if isinstance(item, Seed) else item for item in value
        )
        return json.dumps(",".join(map(str, items)), ensure_ascii=False)
    return json.dumps(str(value), ensure_ascii=False)  # TOML and JSON share their escapes.


def flag_help(setting: Setting) -> str:
    """The help text of a flag, followed by its default."""
    default = setting.option.default_text or literal_default(setting)
    if not default:
        return setting.option.help
    note = default if default == "required" else f"default: {default}"
    return f"{setting.option.help} [{note}]"


def literal_default(setting: Setting) -> str:
    """The default as a person would type it, or "" if it is empty."""
    default = setting.default
    if setting.option.format.is_size and isinstance(default, int):
        for unit_bytes, unit in ((GIB, "GiB"), (MIB, "MiB"), (KIB, "KiB")):
            if default % unit_bytes == 0:
                return f"{default // unit_bytes}{unit}"
    return "" if default is None else toml_value(default).strip('"')
