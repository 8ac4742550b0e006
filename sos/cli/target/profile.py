"""The key of an AWS profile, with which an administrator signs admin requests.

AWS_PROFILE is often set for another store. The profile is therefore read only when a request needs
a signature and no other credential provides one.
"""

from __future__ import annotations

import os
from typing import Final

import click

from sos.admin.signing import signer_headers
from sos.base.errors import StartRefused
from sos.tools.transfer.s3_profiles import chosen_profile, read_profile

_COMMANDS_WITH_OTHER_STORE: Final = ("backup", "restore", "import", "mirror")


class ProfileKey:
    """The key of the profile that AWS_PROFILE names. It is loaded at most once."""

    def __init__(self, name: str) -> None:
        self.origin = f"the AWS profile {name!r}"
        # For ``AdminEndpoint.signers``. It is empty until ``secret`` has succeeded.
        self.signers: dict[str, dict[str, str]] = {}

    def secret(self) -> str:
        """Return the secret key. Raises: StartRefused."""
        if not self.signers:
            import asyncio  # Most commands need neither import.

            from sos.tools.transfer.s3_keys import choose_key_source

            source = choose_key_source(os.environ, read_profile(os.environ), "the admin port")
            keys = asyncio.run(source.load())
            headers = signer_headers(keys.credentials.access_key, keys.session_token)
            self.signers[keys.credentials.secret_key] = headers
        return next(iter(self.signers))

    def needs_program(self) -> bool:
        """Whether ``secret`` may start a ``credential_process``, which can prompt or hang."""
        try:
            return not self.signers and bool(read_profile(os.environ).get("credential_process"))
        except StartRefused:
            return False


def may_use_profile() -> bool:
    """Whether AWS_PROFILE can stand for this cluster in the running command."""
    context = click.get_current_context(silent=True)
    if context is None:
        return False
    return context.find_root().invoked_subcommand not in _COMMANDS_WITH_OTHER_STORE


def chosen_profile_key() -> ProfileKey | None:
    """Return the profile's key, if it applies. As in the AWS CLI, key variables override it."""
    name = chosen_profile(os.environ)
    has_variables = bool(os.environ.get("AWS_ACCESS_KEY_ID", "").strip())
    return ProfileKey(name) if name and not has_variables and may_use_profile() else None
