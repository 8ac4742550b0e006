"""The keys and the region of the commands that call any S3 endpoint: `sos prove`, `sos bench`."""

import asyncio
import functools
import os
from collections.abc import Callable, Mapping
from typing import Any, Final, cast

import click
from click.core import ParameterSource

from sos.cli.options import TRIMMED
from sos.cli.target.profile import profile_flag, profile_option
from sos.tools.transfer.s3_profiles import chosen_profile, read_profile
lazy from sos.tools.transfer.s3_endpoint import region_of
lazy from sos.tools.transfer.s3_settings import key_source

_KEY_PARAMETERS: Final = ("access_key", "secret_key", "session_token")
_OPTIONS: Final = (
    click.option(
        "--access-key",
        type=TRIMMED,
        metavar="KEY",
        envvar="AWS_ACCESS_KEY_ID",
        help="The access key. [default: AWS_ACCESS_KEY_ID]",
    ),
    click.option(
        "--secret-key",
        metavar="KEY",
        envvar="AWS_SECRET_ACCESS_KEY",
        help="The secret key. [default: AWS_SECRET_ACCESS_KEY]",
    ),
    click.option(
        "--session-token",
        type=TRIMMED,
        metavar="TOKEN",
        envvar="AWS_SESSION_TOKEN",
        default="",
        help="The session token of temporary keys. AWS_SESSION_TOKEN is used only together with "
        "AWS_ACCESS_KEY_ID.",
    ),
    click.option(
        "--region",
        type=TRIMMED,
        metavar="NAME",
        envvar=["AWS_REGION", "AWS_DEFAULT_REGION"],
        default="us-east-1",
        help="The region to sign for. [default: AWS_REGION, else us-east-1]",
    ),
)


def signing_options[Command: Callable[..., object]](command: Command) -> Command:
    """Add the flags for the keys and the region. ``--profile`` can provide all of them."""

    @functools.wraps(command)
    def with_profile(**flags: object) -> object:
        lacks_keys = flags["endpoints"] and not flags["access_key"]
        if profile_flag() or (lacks_keys and chosen_profile(os.environ)):
            flags |= _from_profile(flags)
        return command(**flags)

    decorated = profile_option(with_profile)
    for option in reversed(_OPTIONS):
        decorated = option(decorated)
    return cast(Command, decorated)


def _from_profile(flags: Mapping[str, Any]) -> dict[str, str]:
    """Load the keys once, so that no renewal disturbs a measurement. Raises: StartRefused."""
    context = click.get_current_context()
    source = context.get_parameter_source
    if not flags["endpoints"]:
        raise click.UsageError("--profile provides only keys: give the endpoints of its store")
    if any(source(name) is ParameterSource.COMMANDLINE for name in _KEY_PARAMETERS):
        raise click.UsageError("give either a profile, or the flags for the keys")
    profile = read_profile(os.environ, profile_flag())
    store = flags["endpoints"][0]
    keys = asyncio.run(key_source(os.environ, profile, store).load())
    for name in _KEY_PARAMETERS:  # The commands drop a token whose key comes from elsewhere.
        context.set_parameter_source(name, ParameterSource.COMMANDLINE)
    has_region = source("region") is ParameterSource.COMMANDLINE
    return {
        "access_key": keys.credentials.access_key,
        "secret_key": keys.credentials.secret_key,
        "session_token": keys.session_token,
        "region": flags["region"] if has_region else region_of(os.environ, profile),
    }
