"""A node's cluster keys: how they follow the catalog, and what a restart finds."""

import pytest

from sos.base.errors import StartRefused
from sos.catalog.schema.security.node_tls import NodeTlsRecord, RotationPhase
from sos.cluster.node_tls.key_file import FILE_NAME, KeyFile
from sos.cluster.node_tls.key_state import ClusterKey, KeyState
from sos.config.master_key import MasterKeys
from sos.host.filesystem.anchor import anchor_directory
from sos.host.storage.disk import SystemDisk

OLD, NEW, OTHER = "old-key-" * 3, "new-key-" * 3, "other-key" * 3
TRUST, USE, DONE = RotationPhase


def follow(state, rotation, phase):
    return state.following("c", NodeTlsRecord(rotation=rotation, phase=phase))


def keys(state):
    return [key.text for key in state.trusted]


def in_phase(phase):
    state = follow(KeyState(current=ClusterKey(OLD)), 2, TRUST).with_key(ClusterKey(NEW, 2))
    return follow(state, 2, phase)


def key_file(path, given, master=""):
    return KeyFile(SystemDisk(), str(path), given=given, wrapper=MasterKeys(master))


@pytest.mark.parametrize(
    ("phase", "trusted"), [(TRUST, [OLD, NEW]), (USE, [NEW, OLD]), (DONE, [NEW])]
)
def test_each_phase_survives_old_records_and_a_restart_with_either_key(tmp_path, phase, trusted):
    state = in_phase(phase)
    for past in [(0, DONE), (1, TRUST), (1, USE), (1, DONE), (2, TRUST)]:
        state = follow(state, *past)
    key_file(tmp_path, OLD).store(state)

    assert keys(state) == trusted
    assert key_file(tmp_path, OLD).load() == key_file(tmp_path, NEW).load() == state


def test_key_of_a_replaced_rotation_is_dropped():
    assert keys(follow(in_phase(TRUST), 3, TRUST)) == [OLD]


def test_unknown_key_in_the_settings_takes_precedence(tmp_path):
    key_file(tmp_path, OLD).store(in_phase(DONE))

    state = key_file(tmp_path, OTHER).load()

    assert (keys(state), state.is_required) == ([OTHER], True)


def test_stored_key_follows_the_newest_master_key(tmp_path):
    first, second = "11" * 32, "22" * 32
    key_file(tmp_path, OLD, first).store(in_phase(DONE))
    both = key_file(tmp_path, OLD, f"{first},{second}")
    both.store(both.load())

    assert NEW not in (tmp_path / FILE_NAME).read_text()
    assert keys(key_file(tmp_path, OLD, second).load()) == [NEW]
    with pytest.raises(StartRefused, match="cannot read the cluster key"):
        key_file(tmp_path, OLD, first).load()


def test_file_of_a_drive_that_was_mounted_over_the_directory_is_not_overwritten(tmp_path):
    (data := tmp_path / "data").mkdir()
    anchor_directory(str(data))
    file = key_file(data, OLD)
    data.rename(tmp_path / "hidden")
    data.mkdir()
    (data / FILE_NAME).write_text("of another store")

    file.store(in_phase(USE))

    assert (tmp_path / "hidden" / FILE_NAME).exists()
    assert (data / FILE_NAME).read_text() == "of another store"
