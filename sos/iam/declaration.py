"""Declares IAM actions, and derives their arguments and authorization. Pure.

An action is a function of a ``Scope``. Its keyword parameters are the action's parameters. Two
optional positional parameters are special: ``kind`` says whether this variant is for a user, a
group or a role, and ``paging`` stands for ``Marker`` and ``MaxItems``.
"""

import inspect
from collections.abc import Callable
from enum import Enum
from functools import partial
from typing import Any, Final, assert_never

from msgspec import NODEFAULT, Struct, defstruct, field, structs

from sos.catalog.schema.security.identities import IdentityKind
from sos.iam.actors import SignedCaller
from sos.iam.scope import Scope, noun
from sos.s3.errors import AccessDenied
from sos.shared.iam_shapes import Paging, Shape, wire_name

USER: Final = IdentityKind.USER
GROUP: Final = IdentityKind.GROUP
ROLE: Final = IdentityKind.ROLE
_SECRET_ARGUMENTS: Final = ("SecretAccessKey", "ClientSecret")


class On(Enum):
    """The resource on which a caller needs ``iam:ACTION``, or else the only allowed caller."""

    IDENTITY = "the {}"
    POLICY = "the policy"
    PROVIDER = "the provider"
    COLLECTION = "every {}"
    ANYTHING = "`*`"
    ROOT_ONLY = "root key only"
    OPERATOR_ONLY = "admin port only"


class Action(Struct, frozen=True, kw_only=True):
    name: str
    summary: str
    on: On
    kind: IdentityKind | None
    arguments: type[Struct]
    function: Callable[..., Struct | None]

    @property
    def is_write(self) -> bool:
        return not self.name.startswith(("Get", "List", "Describe"))

    @property
    def is_operator_only(self) -> bool:
        return self.on is On.OPERATOR_ONLY

    @property
    def secret_arguments(self) -> tuple[str, ...]:
        """The wire names of the arguments that must not be logged."""
        names = self.arguments.__struct_encode_fields__
        return tuple(name for name in names if name in _SECRET_ARGUMENTS)

    def step(self, arguments: Struct) -> Step:
        assert isinstance(arguments, self.arguments)
        return Step(self, arguments)

    def authorize(self, scope: Scope, actor: SignedCaller, arguments: dict[str, Any]) -> None:
        _authorize(scope, actor, self, arguments)

    def run(self, scope: Scope, given: Struct) -> Struct | None:
        """Authorize the action, and stage its changes in ``scope``. Raises: S3Error."""
        arguments = structs.asdict(given)
        if isinstance(scope.actor, SignedCaller):
            self.authorize(scope, scope.actor, arguments)
        if isinstance(given, Paging):
            arguments["paging"] = Paging(arguments.pop("marker"), arguments.pop("max_items"))
        result = self.function(scope, **arguments)
        if isinstance(scope.actor, SignedCaller) and scope.draft.has_changes:
            scope.actor.check_own_identity_unchanged(scope.draft)
        return result


class Step(Struct, frozen=True):
    """An action with validated arguments."""

    action: Action
    arguments: Struct

    def run(self, scope: Scope) -> Struct | None:
        return self.action.run(scope, self.arguments)


ACTIONS: Final[dict[str, Action]] = {}


def action[Function: Callable[..., Struct | None]](
    name: str, on: On, *kinds: IdentityKind
) -> Callable[[Function], Function]:
    """Declare an action, once for each kind. The kind replaces ``{}`` in name and docstring."""

    def declare(function: Function) -> Function:
        signature = inspect.signature(function, eval_str=True)
        summary = (function.__doc__ or "").partition("\n")[0]
        takes_kind = "kind" in signature.parameters
        for kind in kinds or (None,):
            word = "" if kind is None else kind.name.title()
            full_name = name.format(word)
            assert full_name not in ACTIONS
            ACTIONS[full_name] = Action(
                name=full_name,
                summary=summary.format(word.lower()),
                on=on,
                kind=kind,
                arguments=_arguments_type(full_name, signature, word),
                function=partial(function, kind=kind) if takes_kind else function,
            )
        return function

    return declare


def _arguments_type(name: str, signature: inspect.Signature, word: str) -> type[Struct]:
    fields = []
    for parameter in signature.parameters.values():
        if parameter.kind is parameter.KEYWORD_ONLY:
            default = NODEFAULT if parameter.default is parameter.empty else parameter.default
            wire = field(default=default, name=wire_name(parameter.name).format(word))
            fields.append((parameter.name, parameter.annotation, wire))
    base = Paging if "paging" in signature.parameters else Shape
    return defstruct(name, fields, bases=(base,), kw_only=True, forbid_unknown_fields=True)


def _authorize(
    scope: Scope, actor: SignedCaller, action: Action, arguments: dict[str, Any]
) -> None:
    if action.is_operator_only or (action.on is On.ROOT_ONLY and not actor.caller.is_root):
        raise AccessDenied(message=f"Only the cluster's root can call {action.name}.")
    context = {}
    if action.name.startswith(("Attach", "Detach")):
        context["iam:policyarn"] = _policy_arn(scope, arguments["policy_arn"])
    resource = _resource(scope, action, arguments)
    scope.require(action.name, resource, context)
    if action.name.startswith("Create") and arguments.get("tags"):
        scope.require(action.name.replace("Create", "Tag"), resource)
    if action.is_write:
        actor.require_unnarrowed()


def _resource(scope: Scope, action: Action, arguments: dict[str, Any]) -> str:
    """Return the ARN to authorize, with the name in its stored spelling.

    Requests may give a name in any case, but policies match ARNs exactly.
    """
    match action.on:
        case On.IDENTITY:
            assert action.kind is not None
            name = arguments["name"]
            path = arguments.get("path")
            if path is None and (record := scope.find_identity(action.kind, name)):
                return scope.arn_of(record)
            return scope.arn(f"{noun(action.kind)}{path or '/'}{name}")
        case On.POLICY:
            if "policy_arn" in arguments:
                return _policy_arn(scope, arguments["policy_arn"])
            return scope.arn(f"policy{arguments['path']}{arguments['policy_name']}")
        case On.PROVIDER:
            return str(arguments["provider_arn"])
        case On.COLLECTION:
            return scope.arn(f"{'policy' if action.kind is None else noun(action.kind)}/")
        case On.ANYTHING | On.ROOT_ONLY | On.OPERATOR_ONLY:
            return "*"
        case _:
            assert_never(action.on)


def _policy_arn(scope: Scope, arn: str) -> str:
    record = scope.find_policy(arn)
    return arn if record is None else scope.arn_of(record)
