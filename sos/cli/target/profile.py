"""``--profile``, and the key of an AWS profile with which an administrator signs admin requests.

AWS_PROFILE is often set for another store. Its key is therefore loaded only when a request needs a
signature and no other credential provides one.
"""

import os
import threading
from collections.abc import Callable
from typing import Any, Final
lazy import asyncio

import click

from sos.admin.signing import signer_headers
from sos.base.errors import StartRefused
from sos.cli.options import TRIMMED, connection_option
from sos.host.imports import preload
from sos.tools.transfer.s3_profiles import chosen_profile, has_key_variables, read_profile
lazy from sos.tools.transfer.s3_keys import KeyCache, KeySource
lazy from sos.tools.transfer.s3_settings import key_source

_FLAG: Final = "sos.profile"
_COMMANDS_WITH_OTHER_STORE: Final = ("backup", "restore", "import")
# The variables hold the source's key, and a mirror never takes that key from a profile.
_MIRROR: Final = "mirror"


def profile_option[Function: Callable[..., Any]](function: Function) -> Function:
    """Add ``--profile``. The command does not receive it, but may call ``profile_flag``."""

    def remember(context: click.Context, _option: click.Parameter, name: str | None) -> None:
        context.meta[_FLAG] = name

    return connection_option(
        "--profile",
        metavar="NAME",
        type=TRIMMED,
        expose_value=False,
        callback=remember,
        help="Take the key and the S3 endpoint from this AWS profile. For backup, restore and "
        "import, it names the other store. [default: AWS_PROFILE]",
    )(function)


def profile_flag() -> str:
    """Return the running command's ``--profile``, or ""."""
    context = click.get_current_context(silent=True)
    return (context.meta.get(_FLAG) or "") if context else ""


def own_profile_flag() -> str:
    """Like ``profile_flag``, but only if the profile stands for the command's own cluster."""
    return "" if _top_command() in _COMMANDS_WITH_OTHER_STORE else profile_flag()


def may_use_aws_variables() -> bool:
    """Whether AWS_PROFILE and the endpoint variables stand for the command's own cluster."""
    return _top_command() not in (*_COMMANDS_WITH_OTHER_STORE, _MIRROR)


def _top_command() -> str | None:
    context = click.get_current_context(silent=True)
    return context.find_root().invoked_subcommand if context else None


class ProfileKey:
    """The key of an AWS profile. It is loaded at first use, and again before it expires."""

    def __init__(self, name: str, *, is_flag: bool) -> None:
        self.origin = f"the AWS profile {name!r}"
        self.is_flag = is_flag
        # For ``AdminEndpoint.signers``. It has every secret that ``secret`` has returned.
        self.signers: dict[str, dict[str, str]] = {}
        self._flag = name if is_flag else ""
        self._cache: KeyCache | None = None
        self._loading = threading.Lock()

    def secret(self) -> str:
        """Return the current secret key. Raises: StartRefused."""
        with self._loading:
            if self._cache is None:
                source = self._source()
                self._cache = KeyCache(source)
            keys = asyncio.run(self._cache.current())
            headers = signer_headers(keys.credentials.access_key, keys.session_token)
            self.signers[keys.credentials.secret_key] = headers
            return keys.credentials.secret_key

    def needs_program(self) -> bool:
        """Whether ``secret`` may start a ``credential_process``, which can prompt or hang."""
        try:
            return not self.signers and self._source().runs_program
        except StartRefused:
            return False

    def _source(self) -> KeySource:
        preload(["sos.tools.transfer.s3_settings"])
        profile = read_profile(os.environ, self._flag)
        return key_source(os.environ, profile, "the admin port")


def chosen_profile_key() -> ProfileKey | None:
    """Return the key of AWS_PROFILE, if any. As in the AWS CLI, key variables override it."""
    name = chosen_profile(os.environ)
    return ProfileKey(name, is_flag=False) if name and not has_key_variables(os.environ) else None
