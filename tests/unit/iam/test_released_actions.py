"""Pins the operations that each released action allows, so that no stored policy gains a right."""

import json
from collections import defaultdict
from pathlib import Path

from sos.admin.routes import ROUTES as ADMIN_ROUTES
from sos.admin.routing import Route
from sos.iam.actions import ACTIONS
from sos.iam.declaration import On
from sos.minio.admin import service  # noqa: F401 - it declares the routes
from sos.minio.admin.routes import ROUTES as MINIO_ROUTES
from sos.s3.access.actions import IDENTITY_ACTIONS
from sos.s3.routing.registry import DECLARATIONS

RELEASED = Path(__file__).parents[1] / "golden" / "released_actions.json"
BY_HANDLER = "(the handler decides)"
# What released actions have gained since. Each entry needs a line in the upgrade notes.
GAINED = {"sos:adminidentities": ["IAM CompareMinioKey"]}


def s3_operations():
    for declared in DECLARATIONS:
        name = f"{declared.operation.__name__} ?{declared.selector}".removesuffix(" ?")
        for action in declared.actions or [BY_HANDLER]:
            yield action, name
        for action in declared.version_actions:
            yield action, f"{name} of a version"


def identity_operations():
    for action in ACTIONS.values():
        yield "sos:AdminIdentities", f"IAM {action.name}"
        if action.on not in (On.ROOT_ONLY, On.OPERATOR_ONLY):
            yield f"iam:{action.name}", f"IAM {action.name}"
    for (method, path), route in MINIO_ROUTES.items():
        action = f"admin:{route.permission}" if route.permission else BY_HANDLER
        yield action, f"MinIO {method} {path}"


def admin_operations():
    for method, path, route in ADMIN_ROUTES.declared():
        if not isinstance(route, Route):
            continue
        if route.operation.auth.accepts_any_key:
            yield BY_HANDLER, f"{method} {path}"
        elif route.operation.needs:
            yield route.operation.needs, f"{method} {path}"


def operations_by_action():
    """Include the actions that policies may name, but that no operation declares."""
    found = defaultdict(set, {action: set() for action in IDENTITY_ACTIONS})
    for action, operation in (*s3_operations(), *identity_operations(), *admin_operations()):
        found[action.lower()].add(operation)
    return found


def test_released_actions_allow_the_same_operations():
    released = json.loads(RELEASED.read_text())
    expected = {action: {*names, *GAINED.get(action, ())} for action, names in released.items()}
    current = operations_by_action()
    assert {action: current[action] for action in released} == expected
