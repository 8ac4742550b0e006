"""Reads the session tags of a token (IAM User Guide, "Pass session tags in AWS STS")."""

from collections.abc import Mapping
from typing import Final

import msgspec

from sos.iam.oidc.tokens import TokenRefused
from sos.iam.sts.messages import AssumeRole

_CLAIM: Final = "https://aws.amazon.com/tags"
_FLATTENED: Final = f"{_CLAIM}/principal_tags/"


class _Nested(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    principal_tags: dict[str, object] = {}
    transitive_tag_keys: object = None  # Every derived session keeps all tags.


def token_tags(claims: Mapping[str, object]) -> list[tuple[str, str]]:
    """Return the tags. Raises: TokenRefused, because a Deny may depend on an unreadable tag."""
    given = [
        (name.removeprefix(_FLATTENED), value)
        for name, value in claims.items()
        if name.startswith(_FLATTENED)
    ]
    try:
        given += msgspec.convert(_only(claims.get(_CLAIM) or {}), _Nested).principal_tags.items()
        tags = [{"Key": key, "Value": _only(value)} for key, value in given]
        checked = msgspec.convert({"Tags": tags}, AssumeRole)  # The same limits apply.
    except msgspec.ValidationError as error:
        raise TokenRefused(
            f"The token's claim {_CLAIM} needs principal_tags with one text each: {error!s:.200}."
        ) from error
    return [(tag.key, tag.value) for tag in checked.tags]


def _only(value: object) -> object:
    return value[0] if isinstance(value, list) and len(value) == 1 else value
