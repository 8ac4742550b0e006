"""The client side of `sos key rotate-root`: tries each credential that the operator has given."""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import Final

from sos.admin.authentication import ROTATE_ROOT_PATH
from sos.admin.client import ResponseLost, SecretSource, fixed_secret, send_signed
from sos.admin.directory_proof import placed_secret
from sos.admin.messages import JsonObject
from sos.cli.credentials import cluster_key, environment_root_secret
from sos.cli.options import CommandFailed, fail
from sos.config import root_keys_file
from sos.net.address import Address

_RESPONSE_S_MAX: Final = 30.0  # the node needs two read barriers and a commit
_IF_DONE: Final = (
    "if so, DATA/root-keys on each node has the new pair, and this command can be repeated with "
    "--data DIR or the cluster key"
)


def rotate_root_key(admin: Address, data: str | None, key_file: str | None) -> JsonObject:
    """Rotate the root key and return the new pair. Raises: CommandFailed, AdminUnreachable."""
    failures = []
    for name, source in _credentials(data, key_file).items():
        try:
            response = send_signed(
                admin, "POST", ROTATE_ROOT_PATH, b"{}", source, timeout_s=_RESPONSE_S_MAX
            )
        except ResponseLost as error:
            fail(f"{error}: {_IF_DONE}")
        except OSError as error:
            failures.append(f"{name} cannot be used ({error.filename or data}: {error.strerror})")
            continue
        if response.status == 200:
            return dict(response.body)
        if response.status == 404:
            fail(f"the node at {admin} is too old for rotate-root: upgrade every member first")
        if response.status != 403:
            advice = f"; {_IF_DONE}" if response.status == 500 else ""
            fail(f"the node at {admin} answered {response.status}: {response.message}{advice}")
        failures.append(f"{name} was refused")
    raise CommandFailed(
        f"the root key was not changed: {'; '.join(failures)}. The node at {admin} must run this "
        "release, and accepts its own --data DIR, the cluster key, or a root secret key that is "
        "not revoked",
        1,
    )


def _credentials(data: str | None, key_file: str | None) -> dict[str, SecretSource]:
    """Return the available credentials by description, in the order in which to try them.

    The root secret is last: if it has leaked, an eavesdropper can unseal the response.
    """
    found: dict[str, SecretSource] = {}
    if data is not None:
        found["the data directory"] = partial(placed_secret, data)
    if key := cluster_key(key_file):
        found["the cluster key"] = fixed_secret(key)
    if data is not None:
        with suppress(OSError, ValueError):  # the directory alone is enough
            if secret := root_keys_file.read_file(data).secret_key:
                found["the secret in root-keys"] = fixed_secret(secret)
    if secret := environment_root_secret():
        found[root_keys_file.SECRET_VARIABLE] = fixed_secret(secret)
    if not found:
        fail(
            "a credential is needed: give --data DIR of the node or --cluster-key-file, or set "
            "SOS_CLUSTER_KEY or SOS_ROOT_SECRET_KEY",
            2,
        )
    return found
