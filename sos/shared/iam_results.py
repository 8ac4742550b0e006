"""The results that a node encodes and the command line decodes, without loading the actions. Pure.

A field that a node of the previous release omits needs a default.
"""

from datetime import datetime
from typing import Final

from msgspec import Struct

from sos.shared.iam_shapes import Shape, Tag

ALL_BUCKETS: Final = "*"


class AccessKey(Shape, frozen=True):
    access_key_id: str
    status: str
    create_date: datetime
    user_name: str | None = None
    secret_access_key: str | None = None
    session_token: str | None = None
    expiration: datetime | None = None
    policy_document: str | None = None
    description: str | None = None


class AttachedPolicy(Shape, frozen=True):
    policy_name: str
    policy_arn: str


class Identity(Shape, frozen=True):
    unique_id: str
    arn: str
    create_date: datetime
    name: str | None = None
    path: str | None = None
    enabled: bool | None = None
    tags: list[Tag] | None = None
    description: str | None = None
    assume_role_policy_document: str | None = None
    max_session_duration: int | None = None


class NamedDocument(Shape, frozen=True):
    policy_name: str
    policy_document: str


class BucketGrant(Shape, frozen=True, order=True):
    bucket: str  # a name, or ALL_BUCKETS
    prefix: str  # empty for the whole bucket
    access: str


class AccessChange(Shape, frozen=True):
    grants: list[BucketGrant]  # after the change
    added: list[BucketGrant]
    removed: list[BucketGrant]
    replaced_document: str | None = None  # only of a policy that was edited by hand


class Description(Shape, frozen=True):
    content: Identity
    attached_policies: list[AttachedPolicy]
    inline_policies: list[NamedDocument]
    groups: list[str]
    access_keys: list[AccessKey]
    grants: list[BucketGrant] | None = None  # None if `bucket-access` was edited by hand


class Policy(Shape, frozen=True):
    policy_name: str
    policy_id: str
    arn: str
    path: str
    default_version_id: str
    is_attachable: bool
    create_date: datetime
    update_date: datetime
    attachment_count: int | None = None  # A built-in policy is shared by all accounts.
    description: str | None = None
    tags: list[Tag] | None = None


class Holder(Shape, frozen=True):
    name: str
    unique_id: str


class Version(Shape, frozen=True):
    version_id: str
    is_default_version: bool
    create_date: datetime
    document: str | None = None


class SignIn(Shape, frozen=True):
    client_id: str
    scopes: tuple[str, ...]
    policy_claim: str
    display_name: str


class Options(Shape, frozen=True):
    internal_url: str
    keys: str
    allow_http: bool
    accept_azp: bool


class Grant(Shape, frozen=True):
    group: str
    policy_names: list[str]
    other_policies: list[str] | None = None  # What members get besides, each with its reason.


class MappingEffect(Shape, frozen=True):
    effect: str


class Provider(Shape, frozen=True):
    url: str
    client_id_list: tuple[str, ...]
    thumbprint_list: tuple[str, ...]
    create_date: datetime
    tags: list[Tag]
    certificate: str | None = None
    sign_in: SignIn | None = None
    options: Options | None = None
    sign_in_policies: list[Grant] | None = None
    match_policy_names: bool | None = None
    chooses_scopes: bool | None = None


class NewProvider(Shape, frozen=True):
    provider_arn: str
    tags: list[Tag]


class IssuerFinding(Struct, frozen=True):
    step: str
    result: str
    detail: str
