"""Parses bucket, identity, session and trust policies. Pure.

The parser rejects whatever SOS could not evaluate, such as an unknown S3 action, condition key or
operator. It also reads stored policies, so it must keep accepting what it has accepted.

A stored bucket or trust policy may start with the field ``Bindings``, which maps the ARNs of its
principals to unique ids (``policy.binding``). A bucket policy without that field has the basic
grammar: its principals are accounts, and it has no variables and no ``sos:`` actions.
Sources: S3 API: PutBucketPolicy; IAM User Guide, policy grammar.
"""

import json
import re
from collections.abc import Collection, Iterator, Mapping
from typing import Any, Final

from msgspec import Struct

from sos.base.names.admin_actions import ADMIN_ACTIONS, EXPLICIT_ACTIONS
from sos.base.names.leading_slash import merge_slashes, names_slash_key
from sos.catalog.schema.model import BOUND_POLICY_START, CANONICAL_ID
from sos.catalog.schema.security.condition_keys import (
    KeyTypes,
    basic_key_type,
    permission_key_type,
    trust_key_type,
)
from sos.s3.access.actions import (
    ACTIONS,
    FULL_NAME_ACTIONS,
    FULL_NAME_BUCKET_POLICY_ACTIONS,
    IDENTITY_ACTIONS,
    LIST,
    LISTEN,
    OBJECT,
    WITH_SOS_ACTIONS,
)
from sos.s3.access.policy.conditions import Condition, parse_conditions, with_slashless_values
from sos.s3.access.policy.kms_denies import parse_kms_deny
from sos.s3.access.policy.minio import DIALECT_FIELD, MINIO, in_aws_terms, whole_buckets
from sos.s3.access.policy.model import (
    ARN_PREFIX,
    S3_SCOPE,
    SOS_SERVICE,
    Effect,
    Policy,
    PolicyKind,
    Resource,
    Statement,
    split_arn,
)
from sos.s3.access.policy.namesakes import with_namesakes
from sos.s3.access.policy.notes import Notes, predates_aws_audience
from sos.s3.access.policy.patterns import ESCAPE, Pattern, Template, search_cost
from sos.s3.access.policy.trust import (
    TRUST_ACTIONS,
    check_trust_statement,
    with_aws_audience,
    without_oaud,
)
from sos.s3.errors import MalformedPolicy, PolicyTooLarge
from sos.s3.routing.operations import SOS_ACTIONS

POLICY_BYTES_MAX: Final = 20 * 1024
# These three limits bound the time that one evaluation takes.
_QUESTION_MARKS_MAX: Final = 100
_VARIABLES_MAX: Final = 100
_SEARCH_COST_MAX: Final = 256
_WITH_DIALECTS: Final = (PolicyKind.IDENTITY, PolicyKind.SESSION)
_VERSIONS: Final = ("2012-10-17", "2008-10-17")
WITH_VARIABLES: Final = "2012-10-17"
_ACCOUNT: Final = re.compile(r"(?:arn:aws:iam::)?(\d{12})(?::root)?", re.ASCII)
POLICY_FIELDS: Final = frozenset({"Version", "Id", "Statement"})
PRINCIPAL_FIELDS: Final = frozenset({"AWS", "CanonicalUser"})
STATEMENT_FIELDS: Final = frozenset(
    {
        *("Sid", "Effect", "Principal", "NotPrincipal", "Action", "NotAction"),
        *("Resource", "NotResource", "Condition"),
    }
)
_PRINCIPAL_ARNS: Final = {
    "AWS": re.compile(r"arn:aws:iam::\d{12}:(?:user|role)/[^*?\s]+", re.ASCII),
    "Federated": re.compile(r"arn:aws:iam::\d{12}:oidc-provider/[^*?\s]+", re.ASCII),
}
_ACTION: Final = re.compile(r"\*|(?:\*|[a-z0-9-]+):[a-z0-9*?-]+")
_SCOPE: Final = re.compile(r"arn:[a-z0-9:*?-]+")
_SERVICES_WITH_RESOURCES: Final = ("*", "s3:", SOS_SERVICE, "iam:")
_SERVICES: Final = (*_SERVICES_WITH_RESOURCES, "sts:", "admin:")
_EVERYTHING: Final = Resource(Pattern("*"), Pattern("*"))
_S3_SCOPE: Final = Pattern(S3_SCOPE)
_WILDCARD_ACTIONS: Final = IDENTITY_ACTIONS.difference(FULL_NAME_ACTIONS)


class _Grammar(Struct, frozen=True):
    """What the statements of one policy may contain."""

    kind: PolicyKind
    name: str
    bucket: str
    bindings: Mapping[str, str]
    is_basic: bool
    has_escapes: bool

    @property
    def has_variables(self) -> bool:
        return self.has_escapes and not self.is_basic

    @property
    def key_types(self) -> KeyTypes:
        if self.is_basic:
            return basic_key_type
        return trust_key_type if self.kind is PolicyKind.TRUST else permission_key_type


def parse_bucket_policy(data: bytes, bucket: str) -> Policy:
    """Parse the stored form of the policy of ``bucket``. Raises: as ``parse_policy``."""
    return parse_policy(data, PolicyKind.BUCKET, bucket=bucket)


def parse_policy(
    text: str | bytes, kind: PolicyKind, name: str = "", *, bucket: str = "", managed_name: str = ""
) -> Policy:
    """Parse a policy, which ``name`` describes in messages.

    Raises: PolicyTooLarge, MalformedPolicy.
    """
    data = text.encode(errors="surrogatepass") if isinstance(text, str) else text
    bindings = None
    if kind in (PolicyKind.BUCKET, PolicyKind.TRUST):
        bindings, data = split_bindings(data)
    document = load_policy_json(data)
    is_minio = kind in _WITH_DIALECTS and document.get(DIALECT_FIELD) == MINIO
    if is_minio:
        del document[DIALECT_FIELD]
    _checked(document, POLICY_FIELDS)
    if data.count(b"?") > _QUESTION_MARKS_MAX:
        raise MalformedPolicy(message="The policy has too many wildcards")
    version = document.get("Version", "2008-10-17")
    if version not in _VERSIONS:
        raise MalformedPolicy(
            message=f"The policy must contain a valid version string, not {version!r}"
        )
    if not isinstance(document.get("Id", ""), str):
        raise MalformedPolicy(message="Policy has an invalid Id")
    statements = document.get("Statement")
    rows: list[Any] = statements if isinstance(statements, list) else [statements]
    if not rows:
        raise MalformedPolicy(message="Could not parse the policy: Statement is empty!")
    is_basic = kind is PolicyKind.BUCKET and bindings is None
    has_escapes = version == WITH_VARIABLES and (b"${" in data or not is_basic)
    if not is_basic:
        _check_cost(rows)
    elif has_escapes and data.count(b"${") != sum(map(_count_escapes, rows)):
        raise MalformedPolicy(message="Policy variables are not supported")
    name = name or f"the {kind.value}"
    grammar = _Grammar(kind, name, bucket, bindings or {}, is_basic, has_escapes)
    parsed = [_parse_statement(row, position, grammar) for position, row in enumerate(rows, 1)]
    if is_minio:
        parsed = [
            converted
            for statement in parsed
            if statement
            for converted in _from_minio(statement, grammar)
        ]
    if by_name := Notes.among(grammar.bindings).names:
        parsed = [with_namesakes(statement, by_name) for statement in parsed if statement]
    kms_denies = (
        parse_kms_deny(row, position, name, has_variables=has_escapes, is_minio=is_minio)
        for position, row in enumerate(rows if kind in _WITH_DIALECTS else (), 1)
    )
    return Policy(
        name=name,
        kms_denies=tuple(filter(None, kms_denies)),
        statements=tuple([statement for statement in parsed if statement is not None]),
        managed_name=managed_name,
    )


def _from_minio(statement: Statement, grammar: _Grammar) -> Iterator[Statement]:
    row = json.loads(statement.text)
    arns = whole_buckets(_resource_texts(row, [], grammar.kind))
    return in_aws_terms(statement, [_parse_resource(arn, grammar) for arn in arns])


def with_bindings(text: bytes, bindings: Mapping[str, str]) -> bytes:
    """Return the stored form of the JSON object ``text``."""
    encoded = json.dumps(bindings, sort_keys=True, separators=(",", ":")).encode()
    return BOUND_POLICY_START + encoded + b"," + text.lstrip()[1:]


def split_bindings(stored: bytes) -> tuple[dict[str, str] | None, bytes]:
    """Return a policy's bindings, if it has any, and its author's text. Raises: MalformedPolicy."""
    if not stored.startswith(BOUND_POLICY_START):
        return None, stored
    try:
        rest = stored.removeprefix(BOUND_POLICY_START).decode()
        bindings, end = json.JSONDecoder().raw_decode(rest)
        return {arn: str(bound) for arn, bound in bindings.items()}, b"{" + rest[end + 1 :].encode()
    except (ValueError, AttributeError, RecursionError) as error:
        raise MalformedPolicy(message="This policy contains invalid Json") from error


def _check_cost(rows: list[Any]) -> None:
    texts = []
    pending = list(rows)
    while pending:
        value = pending.pop()
        if isinstance(value, str):
            texts.append(value)
        elif isinstance(value, dict | list):
            pending += value.values() if isinstance(value, dict) else value
    if sum(text.count("${") for text in texts) > _VARIABLES_MAX:
        raise MalformedPolicy(message=f"The policy has more than {_VARIABLES_MAX} variables")
    if (
        sum(text.count("?") for text in texts) > _QUESTION_MARKS_MAX
        or sum(map(search_cost, texts)) > _SEARCH_COST_MAX
    ):
        raise MalformedPolicy(message="The policy has too many wildcards")


def _count_escapes(row: object) -> int:
    """Count the escapes in a statement's resources. The basic grammar has them nowhere else."""
    fields = row if isinstance(row, dict) else {}
    return len(ESCAPE.findall(json.dumps([fields.get("Resource"), fields.get("NotResource")])))


def load_policy_json(data: bytes) -> dict[str, Any]:
    """Decode a policy from UTF-8 JSON. Raises: PolicyTooLarge, MalformedPolicy."""
    if len(data) > POLICY_BYTES_MAX:
        raise PolicyTooLarge
    if not data.lstrip().startswith(b"{"):
        raise MalformedPolicy(message="Policies must be valid JSON and the first byte must be '{'")
    try:
        document: dict[str, Any] = json.loads(data.decode(), object_pairs_hook=_object)
        # Reject lone surrogates, which no response could encode.
        json.dumps(document, ensure_ascii=False).encode()
    except json.JSONDecodeError as error:
        raise MalformedPolicy(message=f"This policy contains invalid Json: {error}") from error
    except (ValueError, RecursionError) as error:
        raise MalformedPolicy(message="This policy contains invalid Json") from error
    return document


def _object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    """Build a JSON object.

    Reject a repeated name, which its author and SOS may read differently.
    """
    found: dict[str, Any] = {}
    for name, value in pairs:
        if name in found:
            raise MalformedPolicy(
                message=f"This policy contains invalid Json: {name!r} is repeated"
            )
        found[name] = value
    return found


def _checked(document: object, known: frozenset[str]) -> dict[str, Any]:
    if not isinstance(document, dict):
        raise MalformedPolicy(message="Statement is not an object")
    for name in document:
        if name not in known:
            raise MalformedPolicy(message=f"Unknown field {name}")
    return document


def _parse_statement(row: object, position: int, grammar: _Grammar) -> Statement | None:
    """Parse a statement. Return None if it concerns only KMS, or services that SOS lacks."""
    row = _checked(row, STATEMENT_FIELDS)
    if not isinstance(row.get("Sid", ""), str):
        raise MalformedPolicy(message="Policy has an invalid Sid")
    try:
        effect = Effect(row.get("Effect"))
    except ValueError as error:
        raise MalformedPolicy(message=f"Invalid effect: {row.get('Effect')!r}") from error
    principals = _parse_principals(row, grammar)
    actions = _texts(_one_of(row, "Action"), "action")
    resources = _resource_texts(row, actions, grammar.kind)
    if grammar.kind is PolicyKind.BUCKET:
        _check_bucket_statement(row, actions, resources, grammar)
    else:
        for text in dict.fromkeys(actions):
            _check_action(text, grammar.kind)
        if not _concerns(row, actions, _SERVICES):
            return None
    restricted = resources if (effect is Effect.DENY) != ("NotResource" in row) else []
    slashless = [merge_slashes(text) for text in restricted if names_slash_key(text)]
    statement = Statement(
        policy_name=grammar.name,
        position=position,
        sid=row.get("Sid", ""),
        text=json.dumps(row, ensure_ascii=False),
        effect=effect,
        principals=principals
        and frozenset([grammar.bindings.get(principal, principal) for principal in principals]),
        is_not_principals="NotPrincipal" in row,
        actions=tuple([Pattern(text.lower()) for text in actions]),
        is_not_actions="NotAction" in row,
        resources=tuple([_parse_resource(text, grammar) for text in resources]),
        is_not_resources="NotResource" in row,
        conditions=tuple(_conditions(row.get("Condition", {}), effect, grammar)),
        is_of_bucket=grammar.kind is PolicyKind.BUCKET,
        slashless_resources=tuple([_parse_resource(text, grammar) for text in slashless]),
    )
    if "Action" in row and not ADMIN_ACTIONS.isdisjoint(map(str.lower, actions)):
        _check_covers_cluster(statement)
    if statement.is_of_bucket:
        _check_past_is_private(statement)
    if grammar.kind is PolicyKind.TRUST:
        check_trust_statement(statement, principals or ())
        is_older = predates_aws_audience(grammar.bindings)
        statement = without_oaud(statement) if is_older else with_aws_audience(statement)
    denies_listening = effect is Effect.DENY and LISTEN in map(str.lower, actions)
    if denies_listening and statement.covers(LISTEN) and not statement.covers(LIST):
        raise MalformedPolicy(message="In SOS, listening needs s3:ListBucket. Deny that action.")
    return statement


def _conditions(block: object, effect: Effect, grammar: _Grammar) -> Iterator[Condition]:
    has_variables = grammar.has_variables
    for condition in parse_conditions(block, grammar.key_types, has_variables=has_variables):
        if (effect is Effect.DENY) != condition.is_negated:  # Its values take rights away.
            yield with_slashless_values(condition, grammar.key_types, has_variables=has_variables)
        else:
            yield condition


def _check_covers_cluster(statement: Statement) -> None:
    if statement.is_not_resources or _EVERYTHING not in statement.resources:
        raise MalformedPolicy(
            message='The sos:Admin actions apply to the whole cluster. Use "Resource": "*".'
        )


def _check_past_is_private(statement: Statement) -> None:
    is_open = statement.principals is None or statement.is_not_principals
    if is_open and statement.effect is Effect.ALLOW and any(map(statement.covers, SOS_ACTIONS)):
        raise MalformedPolicy(
            message="A statement that allows sos: actions must name its principals."
        )


def _concerns(row: dict[str, Any], actions: list[str], services: tuple[str, ...]) -> bool:
    return "NotAction" in row or any(text.lower().startswith(services) for text in actions)


def _one_of(row: dict[str, Any], name: str) -> object:
    """Return the value of ``name`` or of its ``Not`` form."""
    given = [spelling for spelling in (name, f"Not{name}") if spelling in row]
    if len(given) != 1:
        raise MalformedPolicy(
            message=f"Missing required field {name}"
            if not given
            else f"A statement cannot have both {name} and Not{name}"
        )
    return row[given[0]]


def _texts(value: object, what: str) -> list[str]:
    items = value if isinstance(value, list) else [value]
    texts = [item for item in items if isinstance(item, str) and item]
    if not texts or len(texts) != len(items):
        raise MalformedPolicy(message=f"Policy has invalid {what}")
    return texts


def _prohibit(row: dict[str, Any], kind: PolicyKind, *names: str) -> None:
    for name in names:
        if name in row:
            raise MalformedPolicy(message=f"The {kind.value} has the prohibited field {name}")


def _parse_principals(row: dict[str, Any], grammar: _Grammar) -> frozenset[str] | None:
    """Return a statement's account numbers, canonical ids and ARNs, or None for everyone."""
    if grammar.kind in (PolicyKind.IDENTITY, PolicyKind.SESSION):
        _prohibit(row, grammar.kind, "Principal", "NotPrincipal")
        return None
    value = _one_of(row, "Principal")
    if value == "*":
        return None
    fields = PRINCIPAL_FIELDS if grammar.kind is PolicyKind.BUCKET else frozenset(_PRINCIPAL_ARNS)
    if not isinstance(value, dict) or not value or not value.keys() <= fields:
        raise MalformedPolicy(
            message=f"Invalid principal in policy: use {' or '.join(sorted(fields))}"
        )
    names: set[str] = set()
    for field, given in value.items():
        for text in _texts(given, "principal"):
            if field == "AWS" and text == "*":
                return None
            names.add(_parse_principal(field, text, grammar))
    return frozenset(names)


def _parse_principal(field: str, text: str, grammar: _Grammar) -> str:
    if field == "AWS" and (account := _ACCOUNT.fullmatch(text)):
        return account[1]
    form = _PRINCIPAL_ARNS.get(field, CANONICAL_ID)
    if not form.fullmatch(text) or (grammar.is_basic and form is not CANONICAL_ID):
        raise MalformedPolicy(message=f"Invalid principal in policy: {text!r}")
    return text


def _resource_texts(row: dict[str, Any], actions: list[str], kind: PolicyKind) -> list[str]:
    if kind is PolicyKind.TRUST:
        _prohibit(row, kind, "Resource", "NotResource", "NotPrincipal")
        return ["*"]
    # MinIO's statements about admin:, kms: and sts: have no Resource.
    is_required = kind is PolicyKind.BUCKET or _concerns(row, actions, _SERVICES_WITH_RESOURCES)
    if not is_required and "Resource" not in row and "NotResource" not in row:
        return ["*"]
    return _texts(_one_of(row, "Resource"), "resource")


def _parse_resource(text: str, grammar: _Grammar) -> Resource:
    if text == "*":
        return _EVERYTHING
    scope, path = split_arn(text)
    if not path and text.endswith("*"):  # a final * also covers the remaining fields
        path = "*"
    scope_pattern = _S3_SCOPE if scope == S3_SCOPE else Pattern(scope)
    # A Deny would silently miss a bucket's ARN that lacks a colon or has another partition.
    is_misspelt = ":s3::" in scope and not scope_pattern.matches(S3_SCOPE)
    is_misspelt &= not scope.rpartition(":")[2].isdigit()  # an access point has an account
    if not path or not _SCOPE.fullmatch(scope) or is_misspelt:
        raise MalformedPolicy(
            message=f"Policy has invalid resource: {text!r}. Use * or an ARN such as"
            f" {ARN_PREFIX}BUCKET/*"
        )
    if grammar.has_variables and "${" in ESCAPE.sub("_", path):
        return Resource(scope_pattern, Template(path, grammar.key_types))
    return Resource(scope_pattern, Pattern(path, has_escapes=grammar.has_escapes))


def _check_action(text: str, kind: PolicyKind) -> None:
    """Check an action of a policy that is not a bucket's."""
    if not _ACTION.fullmatch(text.lower()):
        raise MalformedPolicy(message=f"Policy has invalid action: {text!r}")
    if kind is PolicyKind.TRUST:
        _check_action_exists(text, TRUST_ACTIONS)
    elif text.lower().startswith(("s3:", SOS_SERVICE)) and text.lower() not in EXPLICIT_ACTIONS:
        is_full_name = text.lower() in FULL_NAME_ACTIONS
        _check_action_exists(text, FULL_NAME_ACTIONS if is_full_name else _WILDCARD_ACTIONS)


def _check_bucket_statement(
    row: dict[str, Any], actions: list[str], resources: list[str], grammar: _Grammar
) -> None:
    bucket = grammar.bucket
    known = ACTIONS if grammar.is_basic else WITH_SOS_ACTIONS
    named = FULL_NAME_BUCKET_POLICY_ACTIONS.keys() & map(str.lower, actions)
    known = known | {action: FULL_NAME_BUCKET_POLICY_ACTIONS[action] for action in named}
    for text in resources:
        _check_resource(text, bucket)
    if "NotAction" in row or "NotResource" in row:
        for text in actions:
            _check_action_exists(text, known)
    else:
        _check_actions(actions, resources, bucket, known)


def _check_resource(text: str, bucket: str) -> None:
    """Check that the resource matches ``bucket``. A policy cannot cover another bucket."""
    name = text.removeprefix(ARN_PREFIX).partition("/")[0]
    if not text.startswith(ARN_PREFIX) or not Pattern(name).matches(bucket):
        raise MalformedPolicy(message=f"Policy has invalid resource: {text!r}")


def _check_actions(
    actions: list[str], resources: list[str], bucket: str, known: Mapping[str, str]
) -> None:
    """Check that each action applies to at least one resource of the statement."""
    paths = [text.removeprefix(ARN_PREFIX) for text in resources]
    on_objects = any("/" in path or path.endswith("*") for path in paths)
    on_bucket = any(Pattern(path).matches(bucket) for path in paths)
    for text in dict.fromkeys(actions):
        kinds = (known[action] for action in _actions_of(text, known))
        if any(on_objects if kind is OBJECT else on_bucket for kind in kinds):
            continue
        _check_action_exists(text, known)
        raise MalformedPolicy(
            message=f"Action does not apply to any resource(s) in statement: {text!r}"
        )


def _check_action_exists(text: str, known: Collection[str]) -> None:
    if text.lower() not in known and not any(_actions_of(text, known)):
        raise MalformedPolicy(message=f"Policy has invalid action: {text!r}")


def _actions_of(text: str, known: Collection[str]) -> Iterator[str]:
    """Yield the actions that match a pattern. Most callers need only the first."""
    pattern = Pattern(text.lower())
    return (action for action in known if pattern.matches(action))
