"""Which drives start as they are, which rejoin with their blobs, and which are recovered."""

from copy import replace
from unittest.mock import Mock

import pytest
from click.testing import CliRunner

from sos.base.errors import StartRefused
from sos.catalog.schema.model import Member
from sos.cli.offline import rejoin
from sos.cli.offline.drives import choose_survivors
from sos.cluster.recovery.force_recover import Survey
from sos.host.process import fork
from sos.node.drives.layout import Drive, Layout, Mount, UnusableDrive
from sos.node.drives.returning import Placement, Roster, StoredNode, place
from sos.raft.epochs import epoch_of
from sos.raft.member_list import MemberList
from sos.raft.transport.identity_rules import KnownPeers

DRIVES = tuple(Drive(path=f"/{number}", mount=Mount()) for number in (1, 2, 3))
LAYOUT = Layout(store_id="s", cluster_key="", listen="", founders=3, drives=DRIVES)
OLD = StoredNode(node="d2@old", epoch=0, roster=Roster(applied_index=5, members={"d2@old"}))
NEWEST = Roster(applied_index=9, members={"d1@a", "d2@new"}, removed={"d2@old"})


def put_back(path, stored=OLD, *, is_serving=True, **roster):
    """The replacement runs at /2, unless the old drive is put there."""
    first = StoredNode(node="d1@a", roster=replace(NEWEST, **roster))
    nodes = {"/1": first, "/2": StoredNode(node="d2@new"), path: stored}
    taken = [0] if path == "/2" else [0, 1]
    return place(LAYOUT, path, 1, nodes, taken=taken, is_serving=is_serving)


@pytest.mark.parametrize(("path", "index"), [("/2", 1), ("/3", 2), ("/new", 3)])
def test_replaced_drive_rejoins_under_the_name_of_its_path(path, index):
    assert put_back(path) == Placement(index=index, is_renewed=True)


def test_member_keeps_its_state_and_displaces_its_replacement():
    roster = {"members": {"d2@old"}, "removed": set(), "is_serving": False}

    assert put_back("/2", **roster) == Placement(index=1)
    assert put_back("/3", **roster) == Placement(index=1, displaces="/2")


def test_renewal_that_a_crash_interrupted_is_repeated():
    assert put_back("/2", StoredNode(node="d3@next")) == Placement(index=1, is_renewed=True)


@pytest.mark.parametrize(
    ("case", "advice"),
    [
        ({"is_serving": False}, "keep it mounted"),
        ({"retired": {"d2@old"}}, "leave it out"),
        ({"retired": {"d2@old"}, "has_lost_blobs": True}, "add it again"),
        ({"removed": set()}, "writes that the others lack"),  # They never knew this member.
        ({"epoch": 1}, "left out of a recovery"),
        ({"stored": replace(OLD, knows_more=True)}, "writes that the others lack"),
        ({"stored": StoredNode(node="d2@new")}, "second mount"),
    ],
)
def test_drive_is_left_unchanged(case, advice):
    with pytest.raises(UnusableDrive, match=advice):
        put_back("/3", **case)


@pytest.mark.parametrize("fenced", [OLD, replace(OLD, epoch=1, knows_more=True)])
def test_accepting_all_drives_skips_one_that_may_have_later_writes(fenced, monkeypatch):
    nodes = {"/1": StoredNode(node="d1@a", epoch=1, roster=replace(NEWEST, epoch=1)), "/2": fenced}
    accepted = []
    monkeypatch.setattr(rejoin, "stored_nodes", lambda _: nodes)
    monkeypatch.setattr(rejoin, "lock_stopped", Mock())
    monkeypatch.setattr(rejoin, "_rejoin_one", lambda _, path, **__: accepted.append(path))

    done = CliRunner().invoke(rejoin.rejoin, ["--moved", "--yes", *nodes])

    assert accepted == ["/1"]
    assert "skipping /2" in done.output


def survey(node, members, index, epoch=0):
    node, *nodes = (one.ljust(19, "0") for one in (node, *members.split()))
    listed = MemberList.of([Member(node=one, address="") for one in nodes], epoch=epoch)
    return Survey(
        node=node, epoch=epoch, members=listed, counted=(), last_index=index, applied_index=index
    )


def test_recovery_omits_a_replaced_drive_and_a_waiting_one():
    surveys = {
        "/old": survey("d2@a", "d1@a d2@a d3@a", 5),
        "/empty": survey("d3@b", "d1@a d2@a d3@a", 1),
        "/1": survey("d1@a", "d1@a d2@b d3@a", 9),
    }

    assert list(choose_survivors(surveys, ())) == ["/1"]
    with pytest.raises(StartRefused, match="is the member 'd2'"):
        choose_survivors(surveys, ("d1", "d2"))


def test_interrupted_recovery_continues_from_the_recovered_drive():
    surveys = {"/1": survey("d1@a", "d1@a d2@a d3@a", 9), "/2": survey("d2@a", "d1@a d2@a", 8, 1)}

    assert list(choose_survivors(surveys, ())) == ["/2", "/1"]


@pytest.mark.parametrize("is_blank", [False, True])
def test_only_a_blank_node_follows_a_recovery_by_unknown_members(is_blank):
    known = KnownPeers(members={"d1@a", "d2@a"}, is_blank=is_blank)

    assert known.proves_recovery(epoch_of(2, ["d1@b"]), "d1@b", own=0) is is_blank


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_child_of_a_supervisor_that_has_ended_prints_nothing(monkeypatch, capfd):
    monkeypatch.setattr(fork, "can_fork", lambda: True)
    monkeypatch.setattr("os.getppid", lambda: 0)

    assert fork.fork_call(lambda: 0, name="orphan", descriptors=()).wait() != 0
    assert capfd.readouterr().err == ""
