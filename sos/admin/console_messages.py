"""The messages about a login that the console and the core exchange in ``console_calls``."""

from typing import Annotated, Final

import msgspec

CONSOLE_HEADERS: Final = {"user-agent": "sos-console"}  # of its requests to S3 and to the core
SESSION_S_MAX: Final = 12 * 3600
CLUSTER_ACTION: Final = "admin:ServerInfo"  # the permission to see the cluster's state
RIGHTS_NAMES_MAX: Final = 20  # in one `POST /iam/rights`

_Name = Annotated[str, msgspec.Meta(max_length=1024)]


class Question(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Asks whether an operation of the S3 API is denied on a bucket, an object or a folder."""

    operation: Annotated[str, msgspec.Meta(max_length=64)]
    bucket: Annotated[str, msgspec.Meta(max_length=63)] = ""
    key: _Name = ""
    prefix: _Name = ""


class Questions(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    questions: Annotated[tuple[Question, ...], msgspec.Meta(max_length=50)]
    is_anonymous: bool = False  # asks for a client without credentials, and only about GetObject


class Rights(msgspec.Struct, frozen=True):
    """What an identity or a key may do. The command line shows it too."""

    lines: tuple[str, ...]
    can_destroy_history: bool  # old versions, snapshots, or a bucket's history
    policies: tuple[str, ...]


class Profile(msgspec.Struct, frozen=True, kw_only=True):
    """Who is signed in, and what the page should offer them."""

    is_plain_key: bool  # a key of `sos key`, to which no identity policy applies
    may_see_cluster: bool  # The status names the buckets and the webhooks of all accounts.
    admin_actions: tuple[str, ...]
    buckets: tuple[str, ...]  # the key's limits, which tell the page where to start
    prefixes: tuple[str, ...]
    expires_ms: int  # 0 for never
    name: str = ""  # of a user or a person
    issuer: str = ""  # the display name of a person's issuer
    account: str = ""  # empty for a plain key
    sessions_ended_ms: int | None = None  # only for a user's key; 0 for never


class Person(msgspec.Struct, frozen=True, kw_only=True):
    """What a verified token says, and the issuer's settings under which it was verified."""

    provider_id: str
    client_id: str
    policy_claim: str
    subject: str
    name: str
    policy_names: tuple[str, ...]
    context: dict[str, str]  # condition keys
