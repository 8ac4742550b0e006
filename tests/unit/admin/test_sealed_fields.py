"""Every secret of an admin request is declared, and travels sealed."""

import json
import re

import msgspec
import pytest

from sos.admin.operations.webhooks import ADD_WEBHOOK, NewWebhook
from sos.admin.routes import ROUTES
from sos.admin.routing import Route
from sos.iam.actions import ACTIONS

OPERATIONS = [route.operation for _, _, route in ROUTES.declared() if isinstance(route, Route)]
LOOKS_SECRET = re.compile(r"secret|token|pass(word|phrase)|credential|(key|url)$", re.IGNORECASE)
# A node accepts no password in these URLs. The keys are ids, or the names of objects.
NOT_SECRET = {
    *("access_key", "/trace key", "/mirrors url", "/mirrors/set url", "/iam/check-issuer url"),
    *("Url", "InternalUrl"),
}
WEBHOOK = NewWebhook(
    "hook", "https://example.com/hidden", "whsec_" + "hidden00" * 4, auth_token="hidden"
)


def text_fields(body):
    fields = getattr(msgspec.inspect.type_info(body), "fields", ())
    return {field.encode_name for field in fields if "StrType" in repr(field.type)}


def test_every_field_that_looks_secret_is_declared():
    undeclared = [
        f"{operation.path} {name}"
        for operation in OPERATIONS
        for name in text_fields(operation.body)
        if LOOKS_SECRET.search(name)
        and f"sealed_{name.removeprefix('sealed_')}" not in text_fields(operation.body)
        and NOT_SECRET.isdisjoint({name, f"{operation.path} {name}"})
    ]
    undeclared += [
        f"{action.name} {name}"
        for action in ACTIONS.values()
        for name in text_fields(action.arguments) - NOT_SECRET
        if LOOKS_SECRET.search(name) and name not in action.secret_arguments
    ]
    assert not undeclared


@pytest.mark.parametrize(
    ("operation", "name"),
    [
        pytest.param(operation, name, id=f"{operation.path} {name}")
        for operation in OPERATIONS
        for name in sorted(text_fields(operation.body))
        if name.startswith("sealed_")
    ],
)
def test_a_declared_secret_is_sealed_for_its_signer(operation, name):
    secret = {name.removeprefix("sealed_"): "hidden"}
    request = json.dumps(operation.encode(operation.body(**secret), "signer"))
    assert name in request
    assert "hidden" not in request
    with pytest.raises(ValueError, match=f"{name} was not sealed"):
        operation.decode(request.encode(), "another signer")


def test_a_handler_gets_the_same_body_from_the_sealed_and_the_released_form():
    released = {name: getattr(WEBHOOK, name) for name in ("name", "url", "secret", "auth_token")}
    for request in (ADD_WEBHOOK.encode(WEBHOOK, "signer"), released):
        assert ADD_WEBHOOK.decode(json.dumps(request).encode(), "signer") == WEBHOOK


@pytest.mark.parametrize("sealed", ["", "hidden", 1])
def test_an_invalid_sealed_secret_is_not_dropped(sealed):
    request = {"name": "hook", "url": WEBHOOK.url, "sealed_auth_token": sealed}
    with pytest.raises(ValueError, match="sealed_auth_token"):
        ADD_WEBHOOK.decode(json.dumps(request).encode(), "signer")
