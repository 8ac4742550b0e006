"""The root secret key of commands that change something, or name objects: read from a data directory or the environment, never sent."""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Any, Final, TypeVar

import click

from sos.cli.options import fail

_VARIABLE: Final = "SOS_ROOT_SECRET_KEY"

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
    return data is not None or bool(os.environ.get(_VARIABLE))


def root_secret(data: str | None) -> str:
    """The root secret key; ends the command where there is none."""
    secret = os.environ.get(_VARIABLE)
    if data is not None:
        path = os.path.join(data, "root-keys")
        try:
            with open(path, encoding="utf-8") as stream:
                rows = dict(line.strip().split("=", 1) for line in stream if "=" in line)
        except OSError as error:
            fail(f"{path}: cannot be read: {error.strerror}")
        except UnicodeDecodeError:
            rows = {}
        secret = rows.get(_VARIABLE)
        if not secret:
            fail(f"{path} names no SOS_ROOT_SECRET_KEY: give --data of another node")
    if not secret:
        fail(
            "the root secret key is needed: give --data DIR of a node, or set SOS_ROOT_SECRET_KEY",
            2,
        )
    return secret
