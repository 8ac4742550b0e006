"""The chart's values for `sos helm provision`. Helm has checked them against the chart's schema."""

import json
from typing import Final, Literal

from msgspec import Struct

from sos.admin.messages import JsonObject
from sos.cli.options import fail

POLICY_VERSION: Final = "2012-10-17"


class Bucket(Struct, frozen=True, kw_only=True):
    """None leaves a setting as it is."""

    name: str
    policy: Literal["none", "download", "upload", "public"] | None = None
    versioning: bool | None = None
    objectlocking: bool | None = None
    quota: str | None = None


class Statement(Struct, frozen=True, kw_only=True):
    effect: str = "Allow"
    actions: list[str]
    resources: list[str] | None = None
    conditions: JsonObject | list[dict[str, str]] | None = None

    def as_json(self) -> JsonObject:
        condition = self.conditions
        if isinstance(condition, list):
            condition = _parse_conditions(condition) or None
        fields = {
            "Effect": self.effect,
            "Action": self.actions,
            "Resource": self.resources,
            "Condition": condition,
        }
        return {name: value for name, value in fields.items() if value is not None}


class Policy(Struct, frozen=True, kw_only=True):
    name: str
    statements: list[Statement]

    def document(self) -> str:
        statements = [statement.as_json() for statement in self.statements]
        return json.dumps({"Version": POLICY_VERSION, "Statement": statements})


class User(Struct, frozen=True, kw_only=True, rename="camel"):
    access_key: str
    secret_key: str = ""  # Empty if a Kubernetes Secret provides it.
    policy: str | None = None  # The names of policies. None keeps the attached ones.


class Values(Struct, frozen=True, kw_only=True, rename="camel"):
    buckets: tuple[Bucket, ...] = ()
    policies: tuple[Policy, ...] = ()
    users: tuple[User, ...] = ()
    disable_unlisted_users: bool = False
    blob_replicas: int | Literal["", "all"] = ""
    region: str = ""
    minio_mode: bool = False


def _parse_conditions(entries: list[dict[str, str]]) -> JsonObject:
    """Convert the form of MinIO's chart, which gives each operator JSON without its braces."""
    condition: JsonObject = {}
    for operator, text in (pair for entry in entries for pair in entry.items()):
        try:
            pairs = json.loads(f"{{{text}}}", object_pairs_hook=tuple)
        except ValueError:
            pairs = ()
        if not pairs:
            fail(f'write the condition {operator} as "KEY": "VALUE", in JSON')
        for key, value in pairs:
            if key in condition.setdefault(operator, {}):
                fail(f"the condition {operator} has the key {key} twice")
            condition[operator][key] = value
    return condition
