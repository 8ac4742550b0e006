"""Operations that run IAM actions for the operator, and explain access decisions."""

from typing import Annotated, Final, Literal

from msgspec import Meta, Struct, field

from sos.admin.console_messages import RIGHTS_NAMES_MAX, Rights
from sos.admin.messages import ROOT_ACCOUNT, JsonObject
from sos.admin.operations.codes import IAM_CODES, Code
from sos.admin.operations.declaration import Audit, AuthPolicy, Operation
from sos.base.names.admin_actions import Admin

# The actions of a request run without a pause, in the event loop that Raft shares.
_ACTIONS_MAX: Final = 100

SubjectKind = Literal["user", "group", "role", "key"]
_Account = Annotated[str, Meta(description="The account's name, number or canonical id.")]


class NamedAction(Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    action: Annotated[str, Meta(max_length=64)]
    arguments: JsonObject = {}
    sealed_arguments: dict[str, str] = {}


class Actions(Struct, frozen=True, forbid_unknown_fields=True):
    actions: Annotated[
        tuple[NamedAction, ...],
        Meta(
            description="Up to 100, each with `action` and `arguments`. Secrets go in "
            "`sealed_arguments`, encrypted like `sealed_secret_key`."
        ),
    ]
    account: _Account = ROOT_ACCOUNT

    def check(self) -> None:
        if not 0 < len(self.actions) <= _ACTIONS_MAX:
            raise ValueError(f"one request makes 1 to {_ACTIONS_MAX} changes")


class OwnAction(Struct, frozen=True, forbid_unknown_fields=True):
    actions: Annotated[
        tuple[NamedAction, ...],
        Meta(min_length=1, max_length=1, description="One action, without `UserName`."),
    ]


class Subjects(Struct, frozen=True, forbid_unknown_fields=True):
    kind: Annotated[SubjectKind, Meta(description="What is named.")]
    names: Annotated[
        tuple[Annotated[str, Meta(min_length=1, max_length=128)], ...],
        Meta(max_length=RIGHTS_NAMES_MAX, description="Up to 20 names, or ids of keys."),
    ]
    account: _Account = ROOT_ACCOUNT


class Question(Struct, frozen=True, forbid_unknown_fields=True):
    name: Annotated[str, Meta(max_length=128, description="The name of a user.")]
    action: Annotated[str, Meta(max_length=128, description="Such as `s3:GetObject`.")]
    resource: Annotated[
        str, Meta(max_length=2048, description="`BUCKET`, `BUCKET/KEY` or an ARN.")
    ] = ""
    is_role: Annotated[bool, Meta(description="Whether `name` is that of a role.")] = False
    context: Annotated[
        tuple[Annotated[str, Meta(max_length=2048)], ...],
        Meta(max_length=50, description="Condition keys, each as `KEY=VALUE`."),
    ] = ()
    account: _Account = ROOT_ACCOUNT


class IssuerQuestion(Struct, frozen=True, forbid_unknown_fields=True):
    url: Annotated[str, Meta(max_length=300, description="By default, the token's issuer.")] = ""
    token: Annotated[str, Meta(description="Encrypted like `sealed_secret_key`.")] = field(
        name="sealed_token", default=""
    )
    account: _Account = ROOT_ACCOUNT


class AccessDecision(Struct, frozen=True):
    is_allowed: bool
    reason: str
    statement: str
    notes: tuple[str, ...]


class ActionResults(Struct, frozen=True):
    results: list[JsonObject]


class OwnResults(Struct, frozen=True):
    results: list[JsonObject]
    rights: dict[str, Rights]
    denials: dict[str, str]


class RightsByName(Struct, frozen=True):
    rights: dict[str, Rights]
    note: str = ""
    # The names whose first line grants nothing.
    denied_first: tuple[str, ...] = ()


class IssuerStep(Struct, frozen=True):
    step: str
    result: str
    detail: str


class IssuerSteps(Struct, frozen=True):
    steps: list[IssuerStep]


RUN_ACTIONS = Operation(
    "POST",
    "/iam",
    body=Actions,
    reply=ActionResults,
    errors=(Code.CONFLICT, Code.UNKNOWN_ACTION, *IAM_CODES),
    needs=Admin.IDENTITIES,
    audit=Audit("iam.run", arguments=("account",)),
    always_sends=("account",),
)
MANAGE_OWN_KEYS = Operation(
    "POST",
    "/iam/own",
    body=OwnAction,
    reply=OwnResults,
    errors=(Code.CONFLICT, Code.UNKNOWN_ACTION, *IAM_CODES),
    auth=AuthPolicy(accepts_any_key=True),
    audit=Audit("iam.own"),
)
SHOW_RIGHTS = Operation(
    "POST",
    "/iam/rights",
    body=Subjects,
    reply=RightsByName,
    needs=Admin.IDENTITIES,
    audit=Audit("iam.rights"),
)
EXPLAIN_ACCESS = Operation(
    "POST",
    "/iam/explain",
    body=Question,
    reply=AccessDecision,
    errors=(Code.NOT_FOUND,),
    needs=Admin.IDENTITIES,
    audit=Audit("policy.explain", arguments=("account", "name", "action")),
    always_sends=("account",),
)
CHECK_ISSUER = Operation(
    "POST",
    "/iam/check-issuer",
    body=IssuerQuestion,
    reply=IssuerSteps,
    audit=Audit("issuer.check", arguments=("account", "url")),
    needs=Admin.IDENTITIES,
    always_sends=("url", "account"),
)
