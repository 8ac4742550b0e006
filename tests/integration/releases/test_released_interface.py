"""Every fact in tests/support/release/interface/pinned/ still holds. Additions are allowed."""

from contextlib import closing

import pytest

from tests.support.release.interface.coverage import unobserved
from tests.support.release.interface.facts import pinned, shape, with_implied
from tests.support.release.interface.manual import is_shown, names_in
from tests.support.release.interface.observer import command_server
from tests.support.release.interface.parts import SCENARIOS, WITHOUT_NODES, observe_scenario

# The manual names no field of these outputs.
UNDOCUMENTED = [
    f"JSON output of sos {command}"
    for command in ("group create", "group show", "role create", "role show", "user show")
]


@pytest.fixture(scope="module")
def commands():
    with closing(command_server()) as server:
        yield server


def assert_still_holds(part, facts):
    missing = sorted(pinned(part) - with_implied(set(facts)))
    assert not missing, "released, but now missing or changed:\n" + "\n".join(missing)


@pytest.mark.timeout(600)
@pytest.mark.parametrize("part", SCENARIOS)
def test_released_replies_are_unchanged(part, commands, tmp_path):
    assert_still_holds(part, observe_scenario(part, commands, tmp_path))


class TestWithoutNodes:
    @pytest.mark.parametrize("part", WITHOUT_NODES)
    def test_released_declarations_are_unchanged(self, part):
        assert_still_holds(part, WITHOUT_NODES[part]())

    def test_everything_released_is_observed_by_some_case(self):
        checked = set().union(*map(pinned, [*WITHOUT_NODES, *SCENARIOS]))
        assert checked == pinned()
        assert unobserved(checked) == UNDOCUMENTED

    @pytest.mark.parametrize(
        ("dropped", "gap"),
        [
            ("route GET /keys (signed", "route GET /keys"),
            ("route GET /minio/admin/v3/info ", "route GET /minio/admin/v3/info"),
            ("route POST /iam GetUser ", "IAM action GetUser"),
            ("setting node.zone ", "setting node.zone"),
            ("exit sos member remove (healthy)", "command sos member remove"),
            ("json sos bucket list --json $[]", "JSON output of sos bucket list"),
        ],
        ids=["route", "minio", "action", "setting", "command", "empty-list"],
    )
    def test_a_missing_observation_is_reported(self, dropped, gap):
        gaps = unobserved({fact for fact in pinned() if not fact.startswith(dropped)})
        assert set(gaps) == {gap, *UNDOCUMENTED}

    def test_only_the_fields_and_events_of_the_manual_are_pinned(self):
        names = names_in("The event `a.b` and the field `rows[].size`, but not a.c or note.")
        shown = ["event a.b", "json GET /x $.rows[].size: integer", "flag sos x --y"]
        others = ["event a.c", "json GET /x $.rows[].note", "reply GET /x $.note.size: integer"]
        assert [fact for fact in shown + others if is_shown(fact, names)] == shown

    def test_only_an_addition_keeps_a_shape(self):
        def is_kept(*rows):
            released = set(shape("sos x", [{"size": 1, "note": None}]))
            return released <= with_implied(set(shape("sos x", [*rows])))

        assert is_kept({"size": 2, "note": "text", "added": True})
        assert not is_kept()
        assert not is_kept({"size": 1})
        assert not is_kept({"bytes": 1, "note": None})
        for retyped in ("1", 1.0, True, None):
            assert not is_kept({"size": retyped, "note": None})
