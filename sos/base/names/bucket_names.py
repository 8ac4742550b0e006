"""The rules for bucket names, and the ways in which users write them. Pure."""

import re
from functools import lru_cache
from typing import Final

NAMING_RULE: Final = (
    "use 3 to 63 characters of a-z, 0-9, . and -, with a letter or digit at each end, and no name "
    "that S3 reserves"
)
_URL_SCHEME: Final = "s3://"
_BUCKET_NAME: Final = re.compile(r"[a-z0-9][a-z0-9.-]{1,61}[a-z0-9]")
_BUCKET_NAME_CHARS_MAX: Final = 63
_BAD_DOTS: Final = re.compile(r"\.\.|\.-|-\.")
_IPV4_FORM: Final = re.compile(r"\d+\.\d+\.\d+\.\d+", re.ASCII)
_RESERVED_PREFIXES: Final = ("xn--", "sthree-", "amzn-s3-demo-")
_RESERVED_SUFFIXES: Final = ("-s3alias", "--ol-s3", ".mrap", "--x-s3", "--table-s3")


def is_bucket_name(name: str) -> bool:
    """Return whether a bucket can have this name (S3 User Guide, bucket naming rules)."""
    return len(name) <= _BUCKET_NAME_CHARS_MAX and _is_bucket_name(name)


def check_bucket_name(name: str) -> None:
    """Raise a ValueError that states the rules, unless a bucket can have this name."""
    if not is_bucket_name(name):
        raise ValueError(f"no bucket can have the name {name!r}: {NAMING_RULE}")


def is_s3_url(text: str) -> bool:
    """Return whether the text starts with s3://. A scheme has no case (RFC 3986, section 3.1)."""
    return text[: len(_URL_SCHEME)].lower() == _URL_SCHEME


def split_bucket_path(text: str) -> tuple[str, str]:
    """Split ``[s3://]BUCKET[/PATH]`` into the bucket and the path, and check neither."""
    name, _, path = text[len(_URL_SCHEME) if is_s3_url(text) else 0 :].partition("/")
    return name, path


@lru_cache(maxsize=4096)
def _is_bucket_name(name: str) -> bool:
    return (
        _BUCKET_NAME.fullmatch(name) is not None
        and _BAD_DOTS.search(name) is None
        and _IPV4_FORM.fullmatch(name) is None
        and not name.startswith(_RESERVED_PREFIXES)
        and not name.endswith(_RESERVED_SUFFIXES)
    )
