"""The address of an S3 store and the keys for it, from a flag and the standard AWS variables.

No other source is consulted: neither ``~/.aws`` nor an instance metadata service.
"""

from __future__ import annotations

import re
import ssl
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

from yarl import URL

from sos.base.errors import StartRefused
from sos.s3.auth.signer import Credentials

DEFAULT_REGION: Final = "us-east-1"
REGION_NAME: Final = re.compile(r"[A-Za-z0-9_.-]{1,64}")
_AWS_HOST: Final = re.compile(r"s3(\.dualstack)?(?:[.-][a-z]+(?:-[a-z]+)+-\d+)?\.amazonaws\.com")
_ENDPOINT_FORM: Final = "use http://HOST:PORT or https://HOST, such as https://s3.amazonaws.com"


@dataclass(frozen=True, slots=True, kw_only=True)
class S3Settings:
    """How to reach one S3 store. ``endpoint`` is ``SCHEME://HOST[:PORT]``."""

    endpoint: str
    credentials: Credentials
    session_token: str = field(default="", repr=False)
    region: str = DEFAULT_REGION  # A store that names another region for a bucket overrides this.
    tls: ssl.SSLContext | None = None  # None trusts the system's certificate authorities.

    def endpoint_for(self, region: str) -> str:
        """The endpoint that serves ``region``. Only AWS has one for each region."""
        scheme, _, host = self.endpoint.partition("://")
        aws = _AWS_HOST.fullmatch(host)
        if aws is None:
            return self.endpoint
        return f"{scheme}://s3{aws[1] or ''}.{region}.amazonaws.com"


def settings_from_environment(endpoint: str | None, environ: Mapping[str, str]) -> S3Settings:
    """Read the AWS_* variables. ``endpoint`` overrides AWS_ENDPOINT_URL. Raises: StartRefused."""
    endpoint = endpoint or environ.get("AWS_ENDPOINT_URL_S3") or environ.get("AWS_ENDPOINT_URL")
    if not endpoint:
        raise StartRefused(
            f"no S3 endpoint is given: pass --endpoint or set AWS_ENDPOINT_URL; {_ENDPOINT_FORM}"
        )
    endpoint = _parse_endpoint(endpoint)
    access_key = _token(environ, "AWS_ACCESS_KEY_ID")
    secret_key = _token(environ, "AWS_SECRET_ACCESS_KEY")
    if not access_key or not secret_key:
        raise StartRefused(
            f"no keys for {endpoint} are given: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
        )
    region = _token(environ, "AWS_REGION") or _token(environ, "AWS_DEFAULT_REGION")
    if region and not REGION_NAME.fullmatch(region):
        raise StartRefused(f"{region!r} is not a region: correct AWS_REGION or AWS_DEFAULT_REGION")
    return S3Settings(
        endpoint=endpoint,
        credentials=Credentials(access_key, secret_key),
        session_token=_token(environ, "AWS_SESSION_TOKEN"),
        region=region or DEFAULT_REGION,
        tls=_load_authorities(environ.get("AWS_CA_BUNDLE")),
    )


def _token(environ: Mapping[str, str], name: str) -> str:
    value = environ.get(name, "").strip()
    if not value.isprintable():
        raise StartRefused(f"{name} contains a control character or invalid text: set it again")
    return value


def _parse_endpoint(text: str) -> str:
    if "@" in text:  # The text may hold a secret, so the message does not quote it.
        raise StartRefused(
            "the S3 endpoint must not contain keys: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
        )
    refusal = StartRefused(f"{text!r} is not an S3 endpoint: {_ENDPOINT_FORM}")
    try:
        url = URL(text)
        (url.raw_host or "").encode("idna")
    except ValueError as error:
        raise refusal from error
    if url.scheme not in ("http", "https") or not url.raw_host or url.path_qs.strip("/"):
        raise refusal
    return f"{url.scheme}://{url.host_port_subcomponent}"


def _load_authorities(path: str | None) -> ssl.SSLContext | None:
    if not path:
        return None
    try:
        return ssl.create_default_context(cafile=path)
    except OSError as error:
        raise StartRefused(
            f"cannot load AWS_CA_BUNDLE {path!r}: {error.strerror}; it must be a PEM file"
        ) from error
