"""Reads MinIO's variables, and reports those that nothing has used."""

import os
import re
from collections.abc import Callable, Mapping
from typing import Final

from sos.base.errors import ConfigProblems
from sos.base.text.text_input import decode_text
from sos.config.environment_file import doubtful_lines, parse_assignments
from sos.config.minio_settings import parse_switch, protection_advice
from sos.config.secret_files import read_secret_file
from sos.config.secret_text import without_keys
from sos.config.service_variables import is_service_variable
from sos.host.filesystem.lookup import visible_mode
from sos.host.filesystem.user_files import read_file
from sos.host.platform import reload_time_zone
lazy from sos.config.model import secret_variables  # Most commands need no node settings.

_SECRETS_DIRECTORY: Final = "/run/secrets"
# What replaces a variable that is ignored with a warning.
_ALTERNATIVES: Final = {
    r"IDENTITY_OPENID_REDIRECT_URI": "the redirect URI is the console's address, up to /console/",
    r"IDENTITY_LDAP_": "see 'LDAP through Keycloak' in the manual's guide to single sign-on",
    r"IDENTITY_(OPENID|PLUGIN|TLS)_": "for sign-on with OpenID Connect, see `sos issuer`",
    r"NOTIFY_(?!WEBHOOK|KAFKA|NATS|AMQP)": "events go only to webhooks, Kafka, NATS and AMQP",
    r"LOGGER_|LOG_": "collect the log from standard error",
}
# MinIO's image names these files, whether they exist or not.
_IMAGE_FILES: Final = ("access_key", "secret_key", "kms_master_key", "config.env")
_SCANNER_TIMING: Final = ("SCANNER_SPEED", "SCANNER_CYCLE")  # ``MinioWatch`` reads these.
_NEEDLESS: Final = ("UPDATE_MINISIGN_PUBKEY",)  # MinIO's image sets this too.


class Variables:
    """The ``MINIO_*`` variables, named without that prefix. An empty one counts as unset."""

    def __init__(self, environment: Mapping[str, str], *, collects: bool = False) -> None:
        """An unreadable file raises ConfigProblems, unless this object ``collects`` problems."""
        self._collects = collects
        self.has_unreadable_file = False
        self.problems: list[str] = []
        self.warnings: list[str] = []
        self.ignored: list[str] = []  # Those of the warnings that name a setting without effect.
        self.absent_files: list[str] = []  # Warnings, which also explain a missing setting.
        self.volumes: list[str] = []  # The directories of all drives.
        self.kms_key_names: tuple[str, ...] = ()  # ``master_keys`` sets those of MinIO's variable.
        self.invalid_webhooks: list[str] = []
        self.invalid_keys: set[str] = set()  # The node's settings that the loader has rejected.
        given = dict(environment)
        path = given.pop("MINIO_CONFIG_ENV_FILE", "")
        lines = ""
        if path and not self._is_absent("CONFIG_ENV_FILE", path):
            lines = self._read("MINIO_CONFIG_ENV_FILE", path, lambda: decode_text(read_file(path)))
        source = f"MINIO_CONFIG_ENV_FILE {path}"
        # These are problems for a new store, and warnings for an existing one.
        self.doubts = [f"{source}: {doubt}" for doubt in doubtful_lines(lines)]
        self.warnings += [f"{source}: {doubt}" for doubt in doubtful_lines(lines, of_others=True)]
        self._from_file = parse_assignments(lines)
        given |= self._from_file
        self.others = {name: text for name, text in given.items() if not name.startswith("MINIO_")}
        self.empty = {name for name, text in given.items() if not text}  # With the prefix.
        self.unused = {
            name.removeprefix("MINIO_"): text
            for name, text in sorted(given.items())
            if text and name not in self.others and not is_service_variable(name, text)
        }
        self._has_default_secrets = self.switch("DEFAULT_SECRETS")

    def export_file(self) -> None:
        """Make the lines of MINIO_CONFIG_ENV_FILE variables of this process, except for secrets."""
        hidden = secret_variables(self._from_file)
        os.environ |= {name: text for name, text in self._from_file.items() if name not in hidden}
        reload_time_zone()

    def add_defaults(self, defaults: Mapping[str, str]) -> None:
        """Add values that count as variables, unless those are set."""
        self.unused = {**defaults, **self.unused}

    def take(self, *names: str) -> str:
        """Return the first of ``names`` that is set, and mark them all as used."""
        texts = [self.unused.pop(name, "") for name in names]
        return next(filter(None, texts), "")

    def switch(self, name: str, *, is_strict: bool = True) -> bool | None:
        """Return a variable that is on or off, or None if it is unset.

        Another value stops the start if ``is_strict``. Otherwise it means off, with a warning.
        """
        text = self.take(name)
        try:
            return parse_switch(text)
        except ValueError as error:
            if is_strict:
                self.problems.append(f"MINIO_{name} {text!r}: {error}")
            else:
                self.warnings.append(f"MINIO_{name} {text!r} counts as off: {error}")
            return False

    def secret(self, name: str) -> str:
        """Return a secret. Its ``_FILE`` form wins, and may be the name of a Docker secret."""
        text = self.take(name)
        path = self.take(f"{name}_FILE")
        if not path:
            return text
        mounted = os.path.join(_SECRETS_DIRECTORY, path)
        path = mounted if visible_mode(mounted) else path
        if (text or path in _IMAGE_FILES) and self._is_absent(f"{name}_FILE", path):
            return text
        if text and os.path.isfile(path) and not os.path.getsize(path):
            self.ignore(f"{name}_FILE", f"{path} is empty")
            return text
        return self._read_secret(f"MINIO_{name}_FILE", path)

    def default_secret(self, name: str, *, unless: str) -> str:
        """Return a secret that MinIO's image finds, unless a variable starts with ``unless``."""
        if not self._has_default_secrets or any(
            variable.startswith(unless) for variable in self.others
        ):
            return ""
        path = os.path.join(_SECRETS_DIRECTORY, name)
        return self._read_secret("the secret", path) if visible_mode(path) else ""

    def _read_secret(self, source: str, path: str) -> str:
        return self._read(source, path, lambda: read_secret_file(path).strip())

    def _read(self, source: str, path: str, read: Callable[[], str]) -> str:
        try:
            return read()
        except ValueError as error:
            self.has_unreadable_file = True
            self.fail(f"{source} {without_keys(path)}: {error}")
            return ""

    def fail(self, problem: str) -> None:
        """Raises: ConfigProblems, unless this object collects them."""
        if not self._collects:
            raise ConfigProblems([problem])
        self.problems.append(problem)

    def _is_absent(self, name: str, path: str) -> bool:
        try:
            os.stat(path)
        except FileNotFoundError:
            if path not in _IMAGE_FILES:
                self.absent_files.append(
                    f"MINIO_{name} {without_keys(path)} does not exist, and is ignored"
                )
            return True
        except OSError:  # The working directory may be closed to this user.
            return path in _IMAGE_FILES
        return False

    def report_unused(self) -> None:
        """Add one warning or problem for each remaining variable, without its value."""
        self.take(*_NEEDLESS)
        for warning in self.absent_files:
            self.drop(warning)
        for name, text in self.unused.items():
            if advice := protection_advice(name, text):
                self.refuse(name, advice)
            elif name in _SCANNER_TIMING:
                self.drop(
                    f"MINIO_{name} has no effect on SOS's own scans. It only tells a conversion or "
                    "a cleanup how long a running MinIO can go without a write"
                )
            else:
                ignored = f"MINIO_{name} has no equivalent in SOS, and is ignored"
                self.drop(": ".join([ignored, *_matching(_ALTERNATIVES, name)]))

    def ignore(self, name: str, why: str) -> None:
        self.drop(f"MINIO_{name} is ignored: {why}")

    def drop(self, warning: str) -> None:
        """Warn about a flag, variable or file that has no effect."""
        self.warnings.append(warning)
        self.ignored.append(warning)

    def refuse(self, name: str, advice: str) -> None:
        self.problems.append(
            f"MINIO_{name} has no equivalent in SOS, and ignoring it would weaken security. "
            f"Remove it: {advice}"
        )


def _matching(advice: Mapping[str, str], name: str) -> list[str]:
    return [text for start, text in advice.items() if re.match(start, name)]


def root_login(variables: Variables) -> tuple[str, str]:
    """Return the root user and the password. Raises: ConfigProblems."""
    pair = variables.secret("ROOT_USER"), variables.secret("ROOT_PASSWORD")
    older = variables.secret("ACCESS_KEY"), variables.secret("SECRET_KEY")
    if any(pair) and any(older) and pair != older:
        variables.drop("MINIO_ACCESS_KEY and MINIO_SECRET_KEY are ignored beside MINIO_ROOT_USER")
    user, password = pair if any(pair) else older
    return (
        user or variables.default_secret("access_key", unless="SOS_ROOT_"),
        password or variables.default_secret("secret_key", unless="SOS_ROOT_"),
    )
