"""How to reach an S3 store, from a flag, the standard AWS variables and an AWS profile."""

import re
import ssl
from collections.abc import Mapping
from typing import Final
from urllib.parse import quote

from msgspec import Struct
from yarl import URL

from sos.base.errors import StartRefused
from sos.tools.transfer.direct_transport import DirectTransport
from sos.tools.transfer.s3_endpoint import (
    AWS_HOST,
    ENDPOINT_FORM,
    parse_endpoint,
    region_of,
    setting_of,
    tls_for,
)
from sos.tools.transfer.s3_keys import KeySource, VariableKeys
from sos.tools.transfer.s3_profiles import (
    Profile,
    applicable_profile,
    has_key_variables,
    ignores_endpoints,
    s3_endpoints,
)
from sos.tools.transfer.s3_proxy import Proxy, choose_proxy
from sos.tools.transfer.transport import Transport
lazy from sos.tools.transfer.s3_profile_keys import ProfileKeys  # It loads botocore.

_HOST_LABEL: Final = re.compile(r"[a-z0-9](?:[a-z0-9-]{0,61}[a-z0-9])?")
_IP_ADDRESS: Final = re.compile(r"[\d.]+|.*:.*")


class S3Settings(Struct, frozen=True, kw_only=True):
    """How to reach one S3 store. ``endpoint`` is ``SCHEME://HOST[:PORT][/PATH]``."""

    endpoint: str
    keys: KeySource
    region: str  # A store that names another region for a bucket overrides this.
    tls: ssl.SSLContext | None  # None if no connection uses TLS.
    proxy: Proxy | None
    is_virtual_hosted: bool
    transport: type[Transport]

    @property
    def has_path(self) -> bool:
        return "/" in self.endpoint.partition("://")[2]

    def locate(self, region: str, bucket: str, key: str) -> tuple[str, str, str]:
        """Return the scheme, the host with its port, and the percent-encoded path of a request."""
        scheme, _, rest = self.endpoint_for(region).partition("://")
        host, slash, base = rest.partition("/")
        # A wildcard certificate covers only one label, so HTTPS allows no dot in the name.
        labels = [bucket] if scheme == "https" else bucket.split(".")
        if self.is_virtual_hosted and all(map(_HOST_LABEL.fullmatch, labels)):
            return scheme, f"{bucket}.{host}", f"{slash}{base}/{quote(key)}"
        path = f"{slash}{base}/{quote(bucket, safe='')}"
        return scheme, host, f"{path}/{quote(key)}" if key else path

    def endpoint_for(self, region: str) -> str:
        """The endpoint that serves ``region``. Only AWS has one for each region."""
        scheme, _, host = self.endpoint.partition("://")
        aws = AWS_HOST.fullmatch(host)
        if aws is None:
            return self.endpoint
        return f"{scheme}://s3{aws[1] or ''}.{region}.amazonaws.com"


class NoEndpoint(StartRefused):
    """No flag, variable or profile names an endpoint."""


def settings_from_environment(
    endpoint: str | None,
    environ: Mapping[str, str],
    *,
    transport: type[Transport] = DirectTransport,
    profile_flag: str = "",
) -> S3Settings:
    """The flags override the variables, which override AWS_PROFILE. Raises: StartRefused.

    The proxy variables count only if ``transport`` supports a proxy.
    """
    profile = applicable_profile(environ, profile_flag)
    step = "set AWS_ENDPOINT_URL"
    if ignores_endpoints(environ, profile):
        step = "set AWS_IGNORE_CONFIGURED_ENDPOINT_URLS to false"
    elif not endpoint:
        endpoint = next((named.url for named in s3_endpoints(environ, profile)), "")
    if not endpoint:
        raise NoEndpoint(f"no S3 endpoint is given: pass --endpoint or {step}; {ENDPOINT_FORM}")
    endpoint = parse_endpoint(endpoint)
    url = URL(endpoint)
    region = region_of(environ, profile)
    style = setting_of(environ, profile, "addressing_style", "AWS_S3_ADDRESSING_STYLE").lower()
    if style not in ("", "auto", "path", "virtual"):
        raise StartRefused(
            f"{style!r} is not an addressing style: set AWS_S3_ADDRESSING_STYLE or the profile's"
            " addressing_style to path or virtual"
        )
    proxy = choose_proxy(url, environ) if transport.supports_proxy else None
    return S3Settings(
        endpoint=endpoint,
        keys=key_source(environ, profile, endpoint, transport=transport),
        region=region,
        tls=tls_for(url, environ, profile, proxy),
        proxy=proxy,
        is_virtual_hosted=style == "virtual" and not _IP_ADDRESS.fullmatch(url.raw_host or ""),
        transport=transport,
    )


def key_source(
    environ: Mapping[str, str],
    profile: Profile,
    store: str,
    *,
    transport: type[Transport] = DirectTransport,
) -> KeySource:
    """Choose the keys for ``store``, an S3 endpoint or a name. Raises: StartRefused."""
    if has_key_variables(environ) and not profile.is_explicit:
        return VariableKeys(environ)
    return ProfileKeys(environ, profile, store, transport)
