"""Finds the bucket and the key in a request's host and path. Pure."""

from functools import lru_cache
from typing import Final
from urllib.parse import quote

from sos.s3.errors import InvalidBucketName
from sos.s3.http.head import RequestHead, percent_decode
from sos.s3.settings import S3Settings

ACCOUNT_HEADER: Final = "x-amz-account-id"
CONTROL_PATH: Final = "/v20180820/"
_BUCKET_TAGS: Final = "tags/arn:aws:s3:::"


def is_for_control(head: RequestHead) -> bool:
    """Whether the request is for the S3 Control API.

    Its path could also name an object, but only S3 Control has the header, which a signature must
    cover. The host does not count, because SDKs put the account's number in front of it.
    """
    return ACCOUNT_HEADER in head.headers and head.path.startswith(CONTROL_PATH)


def tagged_bucket(head: RequestHead) -> str | None:
    """Return the bucket whose tags an S3 Control request names, or None for any other resource."""
    resource = percent_decode(head.path.removeprefix(CONTROL_PATH))
    bucket = resource.removeprefix(_BUCKET_TAGS)
    return bucket if bucket not in ("", resource) and "/" not in bucket else None


@lru_cache(maxsize=16)
def may_name_bucket(host: str) -> bool:
    """Return whether ``host`` could be a virtual host. An address or a single label cannot."""
    return "." in host and bool(host.strip("0123456789.:"))


def host_bucket(host: str, domains: tuple[str, ...]) -> str:
    """Return the bucket that a virtual-hosted-style ``Host`` names, or an empty string."""
    name = host.lower()
    if not name.endswith("]"):  # only an IPv6 literal without a port ends with "]"
        name = name.rpartition(":")[0] or name
    for domain in domains:
        if name == domain:
            break
        if name.endswith(domain) and name[: -len(domain)].endswith("."):
            return name[: -len(domain) - 1]
    return ""


def object_url(settings: S3Settings, scheme: str, host: str, bucket: str, key: str) -> str:
    """Return an object's URL in the addressing style of the request that stored it."""
    path = key if host_bucket(host, settings.domains) else f"{bucket}/{key}"
    return f"{scheme}://{host}/{quote(path, safe='/~')}"


def split_path(head: RequestHead, settings: S3Settings) -> tuple[str, str]:
    """Return the bucket and the key, percent-decoded once.

    ``/b`` and ``/b/`` both name the bucket, and ``/b//x`` names the key ``/x``.
    """
    path = head.path[1:]
    if settings.domains:
        bucket = host_bucket(head.headers.get("host", ""), settings.domains)
        if bucket:
            return bucket, percent_decode(path)
    raw_bucket, slash, raw_key = path.partition("/")
    if not raw_bucket and slash:
        raise InvalidBucketName("")
    if path.isascii() and "%" not in path:
        return raw_bucket, raw_key
    return percent_decode(raw_bucket), percent_decode(raw_key)
