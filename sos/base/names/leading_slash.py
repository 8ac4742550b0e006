"""How a bucket that drops leading slashes reads keys and the resources of policies. Pure."""

import re
from typing import Final

KEY_OBSTACLE: Final = (
    "a key begins with a slash, and would become unreachable: remove such objects, versions and"
    " uploads, and the snapshots and history that hold them"
)
DENY_OBSTACLE: Final = (
    "a Deny, or an exception to an Allow, names keys that begin with a slash: write it without"
    " that slash, in the policy of the bucket or of an identity"
)
_SLASHES: Final = re.compile("//+")
_VARIABLE: Final = re.compile(r"\$\{[^${}]*\}")


def without_leading_slash(key: str) -> str:
    """Return the key that MinIO stores for ``key``, which is empty if it has only slashes.

    MinIO also merges the repeated slashes inside a key that begins with one.
    """
    return merge_slashes(key)[1:] if key.startswith("/") else key


def merge_slashes(path: str) -> str:
    return _SLASHES.sub("/", path)


def split_resource(resource: str) -> tuple[str, str]:
    """Return the patterns for the bucket and the key of an ARN, with ``*`` for each variable."""
    bucket, _, key = _VARIABLE.sub("*", resource).partition("/")
    return bucket.rpartition(":")[2], key


def names_slash_key(resource: str) -> bool:
    """Whether the key of an ARN, or of ``BUCKET/KEY``, begins with a slash."""
    return "//" in resource and split_resource(resource)[1].startswith("/")
