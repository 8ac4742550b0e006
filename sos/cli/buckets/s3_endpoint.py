"""The endpoint and the keys of the commands that call a node's S3 port."""

from __future__ import annotations

import os
from contextlib import suppress
from dataclasses import replace

import click

from sos.admin.endpoint import client_context
from sos.cli.credentials import data_option
from sos.cli.local_node import default_directory
from sos.cli.options import TRIMMED, Function, fail
from sos.config import root_keys_file
from sos.config.addresses_file import read_addresses
from sos.tools.transfer.s3_settings import NoEndpoint, S3Settings, settings_from_environment


def endpoint_options(function: Function) -> Function:
    """Add ``--endpoint`` and ``--data``, the arguments of ``s3_settings``."""
    return click.option(
        "--endpoint",
        metavar="URL",
        type=TRIMMED,
        help="The S3 endpoint of any node. [default: AWS_ENDPOINT_URL, else SOS_DATA's node]",
    )(data_option(function))


def s3_settings(endpoint: str | None, data: str | None) -> S3Settings:
    """``--data`` overrides the AWS variables and profile, which override SOS_DATA."""
    if data is None:
        try:
            return settings_from_environment(endpoint, os.environ, uses_proxy=False)
        except NoEndpoint:
            if (data := default_directory()) is None:
                raise
    if (node := read_addresses(data)) is None:
        fail(f"no node's address can be read from {data!r}: set AWS_ENDPOINT_URL instead", 2)
    try:
        root = root_keys_file.read_file(data)
    except (OSError, ValueError):
        fail(f"no root keys can be read from {data!r}: set the AWS variables instead", 2)
    variables = {
        "AWS_ACCESS_KEY_ID": root.access_key,
        "AWS_SECRET_ACCESS_KEY": root.secret_key,
        "AWS_REGION": node.region,
        "AWS_CA_BUNDLE": os.environ.get("AWS_CA_BUNDLE", ""),
    }
    settings = settings_from_environment(endpoint or node.s3_url, variables, uses_proxy=False)
    if node.s3_certificate and not endpoint:
        with suppress(ValueError):  # The usual authorities apply if the file is not readable.
            return replace(settings, tls=client_context(node.s3_certificate))
    return settings
