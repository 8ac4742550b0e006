"""Tests the declarations of the S3 operations as a whole."""

from collections import Counter
from copy import replace

import pytest
from msgspec.structs import asdict

from sos.catalog.schema.model import AccessKeyRecord
from sos.s3.access.actions import required_permissions
from sos.s3.access.limited_keys import check_limits
from sos.s3.handlers.common import bind_handlers, handles
from sos.s3.handlers.object_read import ObjectReadHandlers
from sos.s3.routing import operations as ops
from sos.s3.routing.declaration import Declaration, KeyLevel
from sos.s3.routing.registry import DECLARATIONS, declaration_of
from tests.support.s3.requests import find_operation

GET_OBJECT = declaration_of(find_operation("GET", "/buk/k"))


@pytest.mark.parametrize("omitted", ["actions", "key_level", "key_scope"])
def test_declaration_must_state_its_permissions(omitted):
    arguments = asdict(GET_OBJECT)
    del arguments[omitted]
    with pytest.raises(TypeError, match=omitted):
        Declaration(**arguments)


def test_declaration_with_no_actions_is_refused():
    with pytest.raises(ValueError, match="GetObject must declare the actions"):
        replace(GET_OBJECT, actions=())


def test_undeclared_subclass_inherits_no_permissions():
    class Undeclared(ops.HeadBucket, frozen=True, kw_only=True):
        pass

    operation = Undeclared(bucket="buk")
    key = AccessKeyRecord(access_key="K", secret_key="s", root=False, enabled=True, created_ms=1)
    with pytest.raises(KeyError):
        required_permissions(operation)
    with pytest.raises(KeyError):
        check_limits(replace(key, read_only=True), operation)


def test_operation_cannot_have_a_second_handler():
    with pytest.raises(AssertionError, match="GetObject has two handlers"):
        handles(ops.GetObject)(ObjectReadHandlers.head_object)


def test_operation_without_a_handler_is_found_at_start():
    with pytest.raises(AssertionError, match=r"lack a handler.*\.PutObject'") as refusal:
        bind_handlers(object.__new__(ObjectReadHandlers))
    assert ".GetObject'" not in str(refusal.value)


def test_only_get_and_head_are_open_to_read_only_keys():
    for each in DECLARATIONS:
        is_of_past = issubclass(each.operation, ops.SnapshotOperation | ops.ListMirrorBuckets)
        is_open = each.method in ("GET", "HEAD") and not is_of_past
        assert (each.key_level is KeyLevel.READ) == is_open, each.label


def test_action_names_are_in_lower_case():
    """Policies are compared in lower case, so a Deny would never match any other spelling."""
    for each in DECLARATIONS:
        for action in (*each.actions, *each.version_actions):
            assert action.startswith(("s3:", "sos:"))
            assert action.islower()


def test_class_with_several_declarations_is_told_apart_by_selector():
    counts = Counter(each.operation for each in DECLARATIONS)
    for each in DECLARATIONS:
        if counts[each.operation] > 1 and not issubclass(each.operation, ops.SnapshotOperation):
            path = "/buk/k" if issubclass(each.operation, ops.ObjectOperation) else "/buk"
            target = f"{path}?{each.selector}"
            operation = find_operation(each.method, target, {"content-length": "0"})
            assert declaration_of(operation) is each
