"""The arguments, results and errors of STS (AWS STS API Reference). Pure."""

import hashlib
import re
from datetime import datetime
from typing import Annotated, Final

from msgspec import Meta, Struct

from sos.base.text.validation import text_form
from sos.s3.errors import S3Error
from sos.shared.iam_shapes import NAME_CHARACTERS

SESSION_S_MIN: Final = 900
SESSION_S_MAX: Final = 7 * 24 * 3600
_TAGS_MAX: Final = 50
_POLICY_ARNS_MAX: Final = 10

_Arn = Annotated[str, Meta(max_length=2048)]
_Duration = Annotated[int, Meta(ge=SESSION_S_MIN, le=SESSION_S_MAX)]
_SESSION_NAME: Final = "[A-Za-z0-9_+=,.@-]{2,64}"
_SessionName = Annotated[str, text_form(_SESSION_NAME, f"2 to 64 {NAME_CHARACTERS}")]
IGNORED_BY_MINIO: Final = ("ProviderId", "SerialNumber", "SourceIdentity", "TokenCode")


def from_minio(parameters: dict[str, str]) -> dict[str, str]:
    """Return the parameters that a client of MinIO sends for a role, as AWS would accept them."""
    kept = {
        name: text for name, text in parameters.items() if text and name not in IGNORED_BY_MINIO
    }
    name = kept.get("RoleSessionName")
    if name and not re.fullmatch(_SESSION_NAME, name):
        # A policy can give each session name a folder, so different names must stay different.
        digest = hashlib.sha256(name.encode()).hexdigest()[:24]
        kept["RoleSessionName"] = f"{re.sub('[^A-Za-z0-9]', '-', name[:32])}-{digest}"
    return kept


class _Message(Struct, frozen=True, rename="pascal"):
    pass


class Tag(_Message, frozen=True):
    key: Annotated[str, Meta(min_length=1, max_length=128)]
    value: Annotated[str, Meta(max_length=256)] = ""


class PolicyArn(Struct, frozen=True):
    arn: _Arn  # AWS spells this one parameter in lower case.


class SessionRequest(_Message, frozen=True, kw_only=True):
    """What both ways to assume a role have in common. MinIO's SDKs omit the session name."""

    role_session_name: _SessionName = "unnamed"
    duration_seconds: _Duration | None = None
    policy: str | None = None
    policy_arns: Annotated[tuple[PolicyArn, ...], Meta(max_length=_POLICY_ARNS_MAX)] = ()


class AssumeRole(SessionRequest, frozen=True, kw_only=True):
    role_arn: _Arn | None = None
    external_id: Annotated[str, Meta(max_length=1224)] = ""
    tags: Annotated[tuple[Tag, ...], Meta(max_length=_TAGS_MAX)] = ()
    transitive_tag_keys: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        keys = {tag.key.lower() for tag in self.tags}
        if len(keys) < len(self.tags):
            raise ValueError("the keys of Tags must differ in more than their case")
        if not keys.issuperset(key.lower() for key in self.transitive_tag_keys):
            raise ValueError("TransitiveTagKeys must name keys of Tags")
        texts = (self.external_id, *(tag.key + tag.value for tag in self.tags))
        if not all(text.isprintable() for text in texts):
            raise ValueError("Tags and ExternalId must not contain control characters")


class AssumeRoleWithWebIdentity(SessionRequest, frozen=True, kw_only=True):
    role_arn: _Arn
    web_identity_token: str


class GetSessionToken(_Message, frozen=True):
    duration_seconds: _Duration = 12 * 3600


class GetCallerIdentity(_Message, frozen=True):
    pass


class TemporaryCredentials(_Message, frozen=True):
    access_key_id: str
    secret_access_key: str
    session_token: str
    expiration: datetime


class AssumedRoleUser(_Message, frozen=True):
    arn: str
    assumed_role_id: str


class Session(_Message, frozen=True):
    """The result of every action that issues credentials."""

    credentials: TemporaryCredentials
    assumed_role_user: AssumedRoleUser | None = None
    subject_from_web_identity_token: str | None = None
    provider: str | None = None
    audience: str | None = None


class CallerIdentity(_Message, frozen=True):
    arn: str
    user_id: str
    account: str


class PackedPolicyTooLarge(S3Error, status=400, message="The session policy is too large."):
    """The session policy and the tags do not fit in a token."""


class InvalidIdentityToken(S3Error, status=400, message="The web identity token is not valid."):
    """The token has failed the check that the message names."""


class ExpiredTokenException(S3Error, status=400, message="The web identity token has expired."):
    """The token is authentic, but too old."""


class IDPCommunicationError(S3Error, status=400, message="The token's issuer cannot be reached."):
    """The issuer's keys are unavailable. AWS's SDKs retry this error."""
