"""Which path may run as which drive, and which drives accept clients."""

import asyncio
import mmap
import time
from copy import replace
from unittest.mock import AsyncMock, MagicMock, Mock

import pytest

from sos.base.errors import ConfigProblems
from sos.base.timing.slowdown import Slowdown
from sos.catalog.schema.replicas.placement import PlacementPolicy
from sos.cluster.bootstrap.formation_rules import Phase
from sos.config.drive_paths import STORE_NAME, expand_paths
from sos.config.loader import load
from sos.host.storage.volumes import Volume
from sos.node.core import drive_defaults
from sos.node.drives import layout as rules
from sos.node.drives.files import Inspector, write_record
from sos.node.drives.health import DriveHealth, GatewayHealth
from sos.node.drives.layout import Drive, Finding, Layout, Mount, Record, UnusableDrive
from sos.node.drives.settings import absolute_paths, check_settings, drive_config
from sos.node.drives.supervisor import check_drives
from sos.shared.redundancy import Scheme

DRIVES = tuple(Drive(path=path, mount=Mount(point=path, root="/")) for path in ("/a", "/b", "/c"))
LAYOUT = Layout(store_id="1", cluster_key="k", listen="127.0.0.1:9300", founders=3, drives=DRIVES)
UNMOUNTED = Finding(mount=Mount(point="/", root="/"))
ABSENT = Finding(problem="does not exist", is_absent=True)
FOREIGN = Finding(record=Record(index=0, layout=replace(LAYOUT, store_id="2")))


def test_ranges_keep_their_padding():
    assert expand_paths(["/d{09...10}/s", "/e"]) == ["/d09/s", "/d10/s", "/e"]


@pytest.mark.parametrize(
    "paths",
    [["/d{1...999999999}"], ["/{1...9}{1...9}"], ["/a", "/a/"], ["/a", "/a/b"], ["/a", ""]],
)
def test_bad_lists_of_paths_are_refused(paths):
    with pytest.raises(ConfigProblems):
        absolute_paths(expand_paths(paths))


@pytest.mark.parametrize(
    ("path", "found", "index"),
    [
        ("/b", Finding(mount=DRIVES[1].mount), 1),
        ("/b", replace(UNMOUNTED, is_confirmed=True), 1),
        ("/b", Finding(content="blobs", node_name="d2"), 1),
        ("/b", Finding(record=Record(index=2, layout=LAYOUT)), 2),
        ("/new", Finding(mount=Mount(point="/new", root="/")), 3),
    ],
)
def test_usable_path_is_identified(path, found, index):
    assert rules.identify(LAYOUT, path, found, may_grow=True) == index


@pytest.mark.parametrize(
    ("path", "found", "why"),
    [
        ("/b", ABSENT, "does not exist"),
        ("/b", UNMOUNTED, "touch /b/use-this-drive"),
        ("/b", Finding(mount=Mount(point="/b", root="/mnt/b")), "not mounted"),
        ("/new", UNMOUNTED, "not mounted"),
        ("/mnt/new", Finding(mount=Mount(point="/mnt", root="/")), "not mounted"),
        ("/new", Finding(mount=Mount(point="/new", root="/mnt/new")), "not mounted"),
        ("/b", FOREIGN, "another store"),
        ("/b", Finding(content="photos", is_confirmed=True), "other data"),
    ],
)
def test_unusable_path_is_left_alone(path, found, why):
    with pytest.raises(UnusableDrive, match=why):
        rules.identify(LAYOUT, path, found, may_grow=True)


@pytest.mark.parametrize("name", ["use-this-drive", ".sos/use-this-drive"])
def test_drive_of_a_converted_store_is_confirmed_once(tmp_path, name):
    (tmp_path / ".sos").mkdir()
    path = str(tmp_path / ".sos")
    layout = replace(LAYOUT, drives=(replace(DRIVES[0], path=path),))

    def identify():
        return rules.identify(layout, path, Inspector().inspect([path])[path], may_grow=True)

    with pytest.raises(UnusableDrive, match=f"touch {tmp_path}/use-this-drive"):
        identify()
    (tmp_path / name).touch()
    write_record(Record(index=identify(), layout=layout), path)
    assert not (tmp_path / name).exists()


def test_one_directory_that_is_called_like_a_converted_store_keeps_its_name():
    layout = LAYOUT.with_drive(0, replace(DRIVES[0], path="/home/.sos"))
    with pytest.raises(UnusableDrive, match=r"touch /home/\.sos/use-this-drive"):
        rules.identify(layout, "/home/.sos", UNMOUNTED, may_grow=True)


def test_replacement_can_take_the_path_of_a_drive_that_moved():
    assert LAYOUT.with_drive(2, DRIVES[1]).index_of("/c") == 1


@pytest.mark.parametrize("found", [ABSENT, Finding(content="blobs"), Finding(problem="hangs")])
def test_no_store_forms_beside_a_path_that_may_hold_data(found):
    with pytest.raises(ConfigProblems, match="/b"):
        rules.check_new_store({"/a": Finding(), "/b": found})


@pytest.mark.parametrize(
    ("inner", "new"), [("", "/b"), (STORE_NAME, "/b"), (STORE_NAME, f"/b/{STORE_NAME}")]
)
def test_node_grows_only_onto_a_mounted_or_confirmed_path(inner, new):
    node = {f"/a/{inner}".rstrip("/"): Finding(mount=DRIVES[0].mount, node_name="n1")}
    rules.check_new_store(node | {new: Finding(mount=DRIVES[1].mount)})
    rules.check_new_store(node | {new: replace(UNMOUNTED, is_confirmed=True)})
    for bare in (UNMOUNTED, Finding(mount=Mount(point="/b", root="/mnt/b"))):
        with pytest.raises(ConfigProblems, match="touch /b/use-this-drive"):
            rules.check_new_store(node | {new: bare})


@pytest.mark.parametrize("recorded", [UNMOUNTED.mount, Mount(point="/b", root="/mnt/b")])
def test_new_mount_hides_a_drive_until_it_is_confirmed(recorded):
    layout = LAYOUT.with_drive(1, Drive(path="/b", mount=recorded))
    found = Finding(mount=DRIVES[1].mount)
    for hidden in (found, replace(ABSENT, mount=found.mount)):
        with pytest.raises(UnusableDrive, match="a new mount hides"):
            rules.identify(layout, "/b", hidden, may_grow=True)
    assert rules.identify(layout, "/b", replace(found, is_confirmed=True), may_grow=True) == 1


def test_emptied_founders_cannot_form_a_second_cluster():
    config, layout = load({"data": "/a"}, environment={}), replace(LAYOUT, is_formed=True)
    node = drive_config(config, layout, 0, Phase.EMPTY, count=3, has_banner=False).node
    assert not node.seeds
    assert [address.port for address in node.join] == [9303, 9306]


@pytest.mark.parametrize(("retired", "role"), [((), "storage"), (("d1",), "voter")])
def test_third_remaining_drive_joins_as_a_voter(retired, role):
    config = load({"data": "/a"}, environment={})
    layout = LAYOUT.with_drive(3, replace(DRIVES[0], path="/d"))
    added = drive_config(config, layout, 3, Phase.EMPTY, count=4, has_banner=False, retired=retired)
    assert added.node.role == role


def test_drives_remember_their_listen_address():
    layout = replace(LAYOUT, listen="127.0.0.1:9500")
    found = {
        one.path: Finding(record=Record(index=i, layout=layout)) for i, one in enumerate(DRIVES)
    }

    def start(**flags):
        config = load({"data": "/a"} | flags, environment={})
        return check_drives(list(found), lambda _: config, Mock(inspect=lambda _: found))[0]

    assert start().node == start(listen=layout.listen).node
    with pytest.raises(ConfigProblems, match="set up with --listen"):
        start(listen="127.0.0.1:9700")


def test_key_file_on_a_drive_is_refused(tmp_path):
    (tmp_path / "key").write_text("ab" * 32)
    config = load({"data": "/a", "master-key-file": str(tmp_path / "key")}, environment={})
    with pytest.raises(ConfigProblems, match="would be lost with the drive"):
        check_settings(config, {"/a": Finding(), str(tmp_path): Finding()}, LAYOUT)


@pytest.fixture
def health(tmp_path):
    with (tmp_path / "page").open("w+b") as file:
        file.truncate(mmap.PAGESIZE)
        return DriveHealth(file.fileno())


def test_drive_leaves_clients_only_to_a_healthier_drive_that_runs(health):
    assert not health.is_behind(0)
    health.healthy_at[1], health.alive_at[1] = 100, time.monotonic() + 3600
    assert health.is_behind(90)
    assert not health.is_behind(99.5)
    health.alive_at[1] = 0
    assert not health.is_behind(90)


def test_drive_may_lag_more_while_a_running_drive_is_short_of_cpu(health):
    health.healthy_at[1], health.alive_at[1] = 100, time.monotonic() + 3600
    health.slowdowns[2], health.alive_at[2] = 8, time.monotonic() + 3600
    assert not health.is_behind(90)
    assert health.is_behind(80)
    health.alive_at[2] = 0
    assert health.is_behind(90)


def test_store_on_bare_mount_points_does_not_outvote_a_mounted_drive():
    findings = dict.fromkeys(("/b", "/c", "/d"), replace(FOREIGN, volume=Volume(pool=1)))
    findings["/a"] = Finding(record=Record(index=0, layout=LAYOUT), volume=Volume(pool=2))
    with pytest.raises(ConfigProblems, match="different stores"):
        rules.recorded_layout(findings)
    findings["/b"] = Finding(record=Record(index=1, layout=LAYOUT), volume=Volume(pool=3))
    assert rules.recorded_layout(findings) == LAYOUT


@pytest.mark.parametrize("point", ["/mnt/d{}", "/mnt"])
def test_new_path_that_is_mounted_like_the_others_is_added(point):
    *old, new = (
        Drive(path=f"/mnt/d{n}/sos", mount=Mount(point=point.format(n), root="/")) for n in range(4)
    )
    layout = replace(LAYOUT, drives=tuple(old))
    assert rules.identify(layout, new.path, Finding(mount=new.mount), may_grow=True) == 3


def test_low_drive_keeps_its_downloads_and_accepts_once_all_are_low(health, monkeypatch):
    monkeypatch.setattr("sos.node.drives.health.ConnectionGuard", lambda _: Mock())
    monkeypatch.setattr("sos.node.drives.health.time", Mock(monotonic=lambda: 100))
    first, second = GatewayHealth(health, 0), GatewayHealth(health, 1)
    health.alive_at[0] = health.alive_at[1] = 100

    async def check(gateway, *, is_low):
        link = AsyncMock(state=Mock(node="d", members=[Mock(node="d")], is_disk_low=is_low))
        link.slowdown = Slowdown()
        task = asyncio.create_task(gateway.check_forever(link, lambda _: False))
        await asyncio.sleep(0)
        task.cancel()

    asyncio.run(check(first, is_low=True))
    asyncio.run(check(second, is_low=False))
    first.guard.note_healthy.assert_called()
    assert (first.may_accept(), second.may_accept()) == (False, True)
    asyncio.run(check(second, is_low=True))
    assert (first.may_accept(), second.may_accept()) == (True, True)


@pytest.mark.parametrize(
    ("policy", "schemes"),
    [
        (PlacementPolicy(replicas=3, revision=2), [Scheme(4, 2)]),
        (PlacementPolicy(replicas=3, revision=3, may_have_fragments=True), []),
        (PlacementPolicy(replicas=2, revision=1), []),
    ],
    ids=["interrupted", "turned off", "other replicas"],
)
def test_new_leader_completes_the_defaults_but_keeps_a_choice(monkeypatch, policy, schemes):
    view, settings = MagicMock(), AsyncMock()
    view.__enter__.return_value = Mock(get=lambda *_: policy, members=lambda: range(6))
    catalog = Mock(view=AsyncMock(return_value=view))
    monkeypatch.setattr(drive_defaults, "OperatorCatalog", lambda _: catalog)
    monkeypatch.setattr(drive_defaults, "ReplicationSettings", lambda _: settings)
    asyncio.run(drive_defaults.apply_drive_defaults(Mock(raft=Mock(is_leader=True)), 6))
    assert [call.args[0] for call in settings.set_erasure.await_args_list] == schemes
