"""Turns the annotated fields of ``sos.config.model`` into a table of settings. Pure."""

from collections.abc import Iterator
from typing import Any, get_args

from msgspec import NODEFAULT, Struct
from msgspec.structs import fields

from sos.config.parsers import Format


class Option(Struct, frozen=True):
    """The annotation that makes a configuration field a setting.

    ``flag`` also names the variable: ``--s3-domain`` gives ``SOS_S3_DOMAIN``. A secret or test
    setting has a variable and a TOML key, but the command line does not offer its flag.
    """

    flag: str
    format: Format
    help: str
    default_text: str = ""  # Describes a default that is computed, or that a value cannot show.
    is_secret: bool = False
    is_compared: bool = False  # Members report it, and `sos doctor` notes differences.


class Setting(Struct, frozen=True, kw_only=True):
    """An ``Option`` together with the field that it annotates."""

    section: str
    name: str
    option: Option
    default: object  # None if the setting is required or ``sos.config.assembly`` computes it.

    @property
    def key(self) -> str:
        """The key in the TOML file, which is also the attribute path in ``Config``."""
        return f"{self.section}.{self.name}"

    @property
    def variable(self) -> str:
        return "SOS_" + self.option.flag.removeprefix("--").upper().replace("-", "_")

    @property
    def is_documented(self) -> bool:
        return self.section != "test"

    @property
    def is_on_command_line(self) -> bool:
        """Secrets are excluded, because every user can read a command line.

        Users' tests shift the clock, so that test setting has a flag, which the help omits.
        """
        return (self.is_documented or self.key == "test.clock_file") and not self.option.is_secret

    def value_in(self, config: object) -> object:
        return getattr(getattr(config, self.section), self.name)


def declared_settings(config_class: type[Any]) -> Iterator[Setting]:
    """The settings of every section of ``config_class``, in the order of their declaration."""
    for section in fields(config_class):
        if not (isinstance(section.type, type) and issubclass(section.type, Struct)):
            continue
        for field in fields(section.type):
            for option in get_args(field.type):
                if isinstance(option, Option):
                    default = None if field.default is NODEFAULT else field.default
                    yield Setting(
                        section=section.name, name=field.name, option=option, default=default
                    )
