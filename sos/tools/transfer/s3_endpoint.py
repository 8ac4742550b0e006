"""The URL, the region and the trusted authorities of an S3 store. None of them needs a key."""

import os
import re
import ssl
from collections.abc import Mapping
from typing import Final

from yarl import URL

from sos.base.errors import StartRefused
from sos.base.text.text_input import trim
from sos.net.trust import verifying_context
from sos.tools.transfer.s3_profiles import Profile
from sos.tools.transfer.s3_proxy import Proxy

DEFAULT_REGION: Final = "us-east-1"
REGION_NAME: Final = re.compile(r"[A-Za-z0-9_.-]{1,64}")
AWS_HOST: Final = re.compile(r"s3(\.dualstack)?(?:[.-][a-z]+(?:-[a-z]+)+-\d+)?\.amazonaws\.com")
ENDPOINT_FORM: Final = "use http://HOST:PORT or https://HOST, such as https://s3.amazonaws.com"


def is_aws(endpoint: str) -> bool:
    """Whether the host of ``endpoint`` is Amazon S3."""
    return AWS_HOST.fullmatch(endpoint.partition("://")[2].rstrip("/")) is not None


def region_of(environ: Mapping[str, str], profile: Profile) -> str:
    """Return the region to sign for. Raises: StartRefused."""
    region = setting_of(environ, profile, "region", "AWS_REGION", "AWS_DEFAULT_REGION")
    if region and not REGION_NAME.fullmatch(region):
        raise StartRefused(
            f"{region!r} is not a region: correct AWS_REGION, AWS_DEFAULT_REGION or the profile"
        )
    return region or DEFAULT_REGION


def tls_for(
    url: URL, environ: Mapping[str, str], profile: Profile, proxy: Proxy | None = None
) -> ssl.SSLContext | None:
    """Return the trusted authorities, or None if no connection uses TLS. Raises: StartRefused."""
    bundle = setting_of(environ, profile, "ca_bundle", "AWS_CA_BUNDLE")
    return _load_authorities(bundle) if bundle or proxy or url.scheme == "https" else None


def setting_of(environ: Mapping[str, str], profile: Profile, name: str, *variables: str) -> str:
    given = (trim(environ.get(variable, "")) for variable in variables)
    return next(filter(None, given), profile.get(name))


def parse_endpoint(text: str) -> str:
    """Return ``SCHEME://HOST[:PORT][/PATH]``. Raises: StartRefused."""
    if "@" in text:  # The text may hold a secret, so the message does not quote it.
        raise StartRefused(
            "the S3 endpoint must not contain keys: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
        )
    refusal = StartRefused(f"{text!r} is not an S3 endpoint: {ENDPOINT_FORM}")
    try:
        url = URL(text)
        (url.raw_host or "").encode("idna")
    except ValueError as error:
        raise refusal from error
    if url.scheme not in ("http", "https") or not url.raw_host or url.query_string:
        raise refusal
    return f"{url.scheme}://{url.host_port_subcomponent}{url.raw_path.rstrip('/')}"


def _load_authorities(path: str) -> ssl.SSLContext:
    try:
        return verifying_context(os.path.expanduser(path) or None)
    except OSError as error:
        raise StartRefused(
            f"cannot load {path!r}: {error.strerror}; AWS_CA_BUNDLE or the profile's ca_bundle"
            " must be a PEM file"
        ) from error
