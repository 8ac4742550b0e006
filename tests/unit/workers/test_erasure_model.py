"""Model checking of the rules of erasure coding. The model is ``tests/support/models/erasure``."""

from copy import replace

import pytest

from sos.catalog.schema.replicas.drop_tables import DropProgress
from sos.shared.redundancy import Scheme
from tests.support.models import erasure as model
from tests.support.models.erasure import Instance, search

INSTANCES = {
    "a delete": Instance("encode encode repair delete"),
    "a sweep": Instance("encode repair sweep"),
    "a wipe": Instance("encode repair wipe read"),
    "repairs": Instance("repair repair lose read", starts_encoded=True),
    "a wrong repair": Instance("repair miscompute", starts_encoded=True),
    "a rejoin": Instance("rejoin repair compare", starts_encoded=True),
    "a new scheme": Instance("encode encode repair read", schemes=(Scheme(2, 2),)),
    "off": Instance("encode decode pull", schemes=(None,)),
    "off and a wipe": Instance("decode wipe read", schemes=(None,), starts_encoded=True),
    "an upload and sweeps": Instance("sweep abandon resend delete repair", starts_in_flight=True),
    "an upload and a wipe": Instance("wipe resend repair read", starts_in_flight=True),
    "an upload and settings": Instance(
        "exempt resend encode decode", schemes=(Scheme(2, 2), None), starts_in_flight=True
    ),
}
LARGE = (
    Instance("encode encode repair wipe read delete", schemes=(Scheme(2, 2),)),
    Instance("encode encode decode pull read", schemes=(None, Scheme(3, 1))),
    Instance("encode repair repair rejoin compare sweep"),
)
COMMANDS = {"encode": "EncodeBlob", "repair": "ReplaceFragments", "decode": "DecodeBlob"}


@pytest.mark.parametrize(
    "instance",
    [*INSTANCES.values(), *(pytest.param(one, marks=pytest.mark.long) for one in LARGE)],
    ids=lambda instance: instance.events,
)
def test_no_schedule_of_encoding_loses_a_blob(instance):
    """P31, P32: the search is exhaustive within the bounds of each instance."""
    found = search(instance)
    assert (found.wrong, found.path) == ("", ())
    assert ("BlobBody is applied" in found.effective) == instance.starts_in_flight
    for event in COMMANDS.keys() & instance.events.split():
        assert f"{COMMANDS[event]} is applied" in found.effective, "apply refuses everything"


@pytest.mark.parametrize(
    ("check", "answer", "instance", "wrong"),
    [
        ("new_files._are_fresh", True, "a sweep", model.PHANTOM),
        ("new_files._are_staying", True, "a wipe", model.TOO_FEW),
        ("new_files._are_apart", True, "repairs", model.TOGETHER),
        ("new_files._are_fresh", True, "an upload and sweeps", model.PHANTOM),
        ("new_files._are_staying", True, "an upload and a wipe", model.TOO_FEW),
        ("blob.due_scheme", Scheme(2, 1), "an upload and settings", model.OLD_SCHEME),
        ("blob._is_exempt", False, "an upload and settings", model.EXEMPT),
        ("erasure._has_same_bytes", True, "a wrong repair", model.WRONG_BYTES),
        ("erasure._is_due", True, "a new scheme", model.OLD_SCHEME),
        ("erasure._is_quorum", True, "off and a wipe", model.TOO_FEW),
        ("erasure.fenced", (), "off", model.PHANTOM),
        ("erasure.drop_progress", DropProgress(), "off", model.PHANTOM),
        ("fragment_reports._can_gain", True, "a rejoin", model.TOGETHER),
    ],
)
def test_search_finds_a_violation_without_each_check_of_apply(
    monkeypatch, check, answer, instance, wrong
):
    monkeypatch.setattr(f"sos.catalog.rules.replicas.{check}", lambda *_: answer)
    found = search(INSTANCES[instance])
    assert found.wrong == wrong, found


@pytest.mark.parametrize(
    ("rule", "instance", "wrong"),
    [
        ("checks_fences", "off", model.PHANTOM),
        ("looks_up_again", "a new scheme", model.READ_FAILED),
    ],
)
def test_search_finds_a_violation_without_each_rule_of_a_gateway(rule, instance, wrong):
    found = search(replace(INSTANCES[instance], **{rule: False}))
    assert found.wrong == wrong, found
