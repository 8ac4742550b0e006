"""The credentials of admin commands, and requests that root or an administrator signs.

A secret comes from a node's data directory, the environment or an AWS profile. It signs requests,
and is never sent.
"""

import os
import secrets
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

import click

from sos.admin.signing import RANDOM_BYTES, seal_secret, signer_headers
from sos.base.errors import ConfigProblems, StartRefused
from sos.cli.minio_variables import Variables, root_login
from sos.cli.options import DIRECTORY, CommandFailed, connection_option, fail
from sos.cli.target.directories import default_directory, node_directory
from sos.cli.target.profile import ProfileKey, may_use_aws_variables, own_profile_flag, profile_flag
from sos.config import root_keys_file
from sos.config.addresses_file import read_addresses
from sos.config.cluster_key import plain_key
from sos.config.root_keys_file import RootPair
from sos.config.secret_files import read_cluster_key, secret_variable
from sos.config.secret_text import parse_root_secret, without_keys

_IF_DELETED: Final = (
    "If it was deleted, set SOS_ROOT_SECRET_KEY, or get a new pair from "
    "`sos key rotate-root --data DIR`"
)
_IF_IN_MEMORY: Final = (
    "A node with a master key keeps this file in memory: start the node, run the command in the "
    "node's container if it has one, or set SOS_ROOT_SECRET_KEY"
)


def data_option[Function: Callable[..., Any]](function: Function) -> Function:
    """Add ``--data DIR``, the data directory of a node on this machine."""
    return connection_option(
        "--data",
        metavar="DIR",
        type=DIRECTORY,
        callback=lambda _context, _option, data: data and node_directory(data),
        help="The directory of a local node, which has its address and the root keys. "
        "[default: SOS_DATA]",
    )(function)


def has_root_secret(data: str | None) -> bool:
    """Whether the command was given a root secret key, or a directory to read it from.

    ``--profile`` overrides both.
    """
    return not own_profile_flag() and (data is not None or bool(environment_root_secret()))


def own_signer() -> dict[str, dict[str, str]]:
    """Return the secret in the AWS variables, if any, with the headers that name its key.

    The variables may be meant for another store, so they count only if an admin port is named.
    """
    context = click.get_current_context(silent=True)
    is_admin_given = context is not None and getattr(context.obj, "is_admin_given", False)
    access_key, secret, token = (
        os.environ.get(f"AWS_{name}", "").strip()
        for name in ("ACCESS_KEY_ID", "SECRET_ACCESS_KEY", "SESSION_TOKEN")
    )
    if own_profile_flag() or not (
        is_admin_given and access_key and secret and secret.isprintable()
    ):
        return {}
    return {secret: signer_headers(access_key, token)}


def signing_profile(data: str | None) -> ProfileKey | None:
    """Return the AWS profile from which ``signing_secret`` takes the secret, if it does."""
    context = click.get_current_context(silent=True)
    profile: ProfileKey | None = getattr(context.obj, "profile", None) if context else None
    return profile if profile and not has_root_secret(data) else None


def signing_secret(data: str | None) -> str:
    """Return the root secret key, or else the user's own. Raises: CommandFailed."""
    if not has_root_secret(data) and (signer := own_signer()):
        return next(iter(signer))
    alternative = (
        ". With your own key, export SOS_ADMIN, AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
    )
    if profile := signing_profile(data):
        try:
            return profile.secret()
        except StartRefused as error:
            if profile.is_flag:
                fail(str(error), 2)
            alternative = f". AWS_PROFILE provides no key: {error}"
    elif may_use_aws_variables():
        alternative += ", or SOS_ADMIN and AWS_PROFILE, or give --profile"
    elif os.environ.get("AWS_PROFILE") or profile_flag():
        alternative += ". For this command, AWS_PROFILE names the other store"
    return root_secret(data, alternative)


def root_secret(data: str | None, alternative: str = "") -> str:
    """Return the root secret key. Raises: CommandFailed, if there is none.

    With ``--profile``, this is the profile's key. The node refuses it unless it is the root key.
    """
    if own_profile_flag():
        return signing_secret(data)
    if data is not None:
        return _stored_secret(node_directory(data))
    secret = environment_root_secret()
    if not secret:
        directory = default_directory()
        tried = f" (no root keys can be read from {directory!r})" if directory else ""
        fail(
            "the root secret key is needed: give --data DIR of a node, or export SOS_DATA or "
            f"SOS_ROOT_SECRET_KEY{tried}{alternative}",
            2,
        )
    return secret


def _stored_secret(data: str) -> str:
    path = os.path.join(data, root_keys_file.FILE_NAME)
    try:
        secret = root_keys_file.read_file(data).secret_key
    except OSError as error:
        if not isinstance(error, FileNotFoundError) or not os.path.isdir(data):
            fail(f"{path}: cannot be read: {error.strerror}")
        # With a master key, the file is in the node's memory, or the operator has deleted it.
        if not (secret := environment_root_secret() or _minio_pair(data).secret_key):
            advice = _IF_IN_MEMORY if os.path.islink(path) else _IF_DELETED
            fail(f"{path}: cannot be read: {error.strerror}. {advice}")
    except ValueError as error:
        fail(f"{path} names no SOS_ROOT_SECRET_KEY: {error}")
    if not secret and not os.path.getsize(path):  # The node could not put the file into memory.
        secret = environment_root_secret()
    if not secret:
        fail(f"{path} names no SOS_ROOT_SECRET_KEY: set it, or give --data of another node")
    return secret


def environment_root_secret() -> str:
    """Return SOS_ROOT_SECRET_KEY, else the secret in the default directory, else an empty text."""
    secret = parse_root_secret(from_environment(root_keys_file.SECRET_VARIABLE))
    if not secret and (data := default_directory()):
        return _directory_pair(data).secret_key
    return secret


def root_pair(data: str) -> RootPair | None:
    """Return the root keys of a directory's node, or None if one of them is not at hand."""
    pair = _directory_pair(data)
    return pair if pair.access_key and pair.secret_key else None


def _directory_pair(data: str) -> RootPair:
    with suppress(OSError, ValueError):
        return root_keys_file.read_file(data)
    return _minio_pair(data)


def _minio_pair(data: str) -> RootPair:
    """Return MinIO's root variables if `sos minio server` serves ``data``, else empty keys."""
    if (node := read_addresses(data)) and node.is_minio_server:
        with suppress(ConfigProblems, ValueError):
            user, password = root_login(Variables(os.environ))
            return RootPair(user, parse_root_secret(password) if password.isprintable() else "")
    return RootPair("", "")


def available_secrets(data: str | None) -> tuple[str, ...]:
    """Return every secret that the command might sign with. There may be none."""
    found = [_directory_pair(data).secret_key] if data else []
    with suppress(CommandFailed, ValueError):
        found.append(environment_root_secret())
    with suppress(CommandFailed, ValueError):
        found.append(cluster_key(None))
    return tuple(filter(None, dict.fromkeys(found)))


def cluster_key(path: str | None) -> str:
    """Return the cluster key from the file ``path`` or the environment, or "" if there is none."""
    if path is None:
        return plain_key(from_environment("SOS_CLUSTER_KEY"))
    try:
        return plain_key(read_cluster_key(path))
    except ValueError as error:
        fail(f"--cluster-key-file {without_keys(path)}: {error}", 2)


def from_environment(variable: str) -> str:
    """Return a secret from ``variable`` or its ``_FILE`` form, or "" if neither is set."""
    try:
        return secret_variable(variable)
    except ValueError as error:
        fail(str(error), 2)


def seal_for_node(data: str | None, secret: str) -> str:
    """Encrypt a secret for a request body, which is signed but may travel in clear."""
    return seal_secret(signing_secret(data), secret, salt=secrets.token_bytes(RANDOM_BYTES))
