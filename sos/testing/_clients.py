"""Creates boto3 clients that ignore the user's AWS configuration and proxies."""

import os
import threading
from functools import cache
from importlib.util import find_spec
from typing import Any, Final

lazy import boto3
lazy import botocore.session
lazy from botocore.config import Config
lazy from botocore.configprovider import BOTOCORE_DEFAUT_SESSION_VARIABLES

BOTO3_ADVICE: Final = "sos.testing needs boto3 for this: pip install 'sos-s3[testing]'"
_SESSION_LOCK: Final = threading.Lock()  # A boto3 session is not thread-safe.


def has_boto3() -> bool:
    return find_spec("boto3") is not None


def preload() -> None:
    """Load boto3 and its S3 model if they are installed, so that the first client is quick."""
    if has_boto3():
        with _SESSION_LOCK:
            _session()


@cache
def _session() -> Any:  # noqa: ANN401 - boto3 has no types
    # Each entry is (key in the configuration file, environment variable, default, conversion).
    variables = {
        name: (None, None, os.devnull if name in ("config_file", "credentials_file") else value, to)
        for name, (_, _, value, to) in BOTOCORE_DEFAUT_SESSION_VARIABLES.items()
    }
    session = botocore.session.Session(session_vars=variables)
    session.get_service_model("s3")
    return boto3.Session(botocore_session=session)


def new_client(
    endpoint: str, *, access_key: str, secret_key: str, region: str, config: object
) -> Any:  # noqa: ANN401 - boto3 has no types
    """Return an S3 client. ``config`` is a botocore ``Config`` or None. Raises: ImportError."""
    if not has_boto3():
        raise ImportError(BOTO3_ADVICE, name="boto3")
    if not isinstance(config, Config | None):
        raise TypeError(f"config must be a botocore.config.Config, not {type(config).__name__}")
    defaults = Config(region_name=region, signature_version="s3v4", proxies={})
    with _SESSION_LOCK:
        return _session().client(
            "s3",
            endpoint_url=endpoint,
            aws_access_key_id=access_key,
            aws_secret_access_key=secret_key,
            config=defaults if config is None else defaults.merge(config),
        )
