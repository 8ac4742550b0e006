"""The root secret key of commands that change something, or name objects: read from a data directory or the environment, never sent."""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Any, TypeVar

import click

from sos import root_keys
from sos.cli.options import fail
from sos.text_input import decode_text

Function = TypeVar("Function", bound=Callable[..., Any])


def data_option(function: Function) -> Function:
    """``--data DIR`` of a node on this machine."""
    return click.option(
        "--data",
        metavar="DIR",
        help="a node's data directory, to read the root keys from (or set SOS_ROOT_SECRET_KEY)",
    )(function)


def has_root_secret(data: str | None) -> bool:
    """Whether the command was given one, or where to read it."""
    return data is not None or bool(environment_secret(root_keys.SECRET_VARIABLE))


def root_secret(data: str | None) -> str:
    """The root secret key; ends the command where there is none."""
    if data is not None:
        return _stored_secret(data)
    secret = environment_secret(root_keys.SECRET_VARIABLE)
    if not secret:
        fail(
            "the root secret key is needed: give --data DIR of a node, or set SOS_ROOT_SECRET_KEY",
            2,
        )
    return secret


def _stored_secret(data: str) -> str:
    path = os.path.join(data, root_keys.FILE_NAME)
    try:
        secret = root_keys.read_file(data).secret_key
    except OSError as error:
        fail(f"{path}: cannot be read: {error.strerror}")
    except ValueError as error:
        fail(f"{path} names no SOS_ROOT_SECRET_KEY: {error}")
    if not secret:
        fail(f"{path} names no SOS_ROOT_SECRET_KEY: give --data of another node")
    return secret


def environment_secret(variable: str) -> str:
    """A secret from the environment, without the line end that sourcing a CRLF file leaves."""
    secret = os.environ.get(variable, "").strip("\r\n")
    if secret.encode(errors="replace").decode() != secret:
        fail(f"{variable} is not UTF-8 text", 2)
    return secret


def cluster_key(path: str | None) -> str:
    """The cluster key from ``--cluster-key-file`` or the environment; empty if there is none."""
    if path is None:
        return environment_secret("SOS_CLUSTER_KEY")
    try:
        with open(path, "rb") as stream:
            return decode_text(stream.read(4096)).strip()
    except (OSError, ValueError) as error:
        fail(f"--cluster-key-file {path}: cannot be read: {error}", 2)
