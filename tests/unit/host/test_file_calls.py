"""The file calls mean the same on every system. These tests also run on Windows' Python."""

import ctypes
import errno
import os
import shutil
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest

from sos.base.errors import StartRefused
from sos.cluster.bootstrap.identity import left_behind_message
from sos.cluster.disks.lock import DiskLock, is_locked
from sos.config.blob_dirs import check_blob_dirs
from sos.config.data_path import check_data_path
from sos.host.filesystem import files
from sos.host.filesystem.below import folder_below, open_below, status_below
from sos.host.storage.atomic_file import write_file
from sos.host.storage.disk import SystemDisk, free_bytes
from sos.host.storage.volumes import volume_of

DISK = SystemDisk()
windows_only = pytest.mark.skipif(sys.platform != "win32", reason="a rule of Windows")


@pytest.fixture
def home(tmp_path):
    path = tmp_path / "new" / "café 日本"
    files.make_directories(path)
    return path


def test_every_byte_is_stored_unchanged(home):
    content = b"\r\n\n" + bytes(range(256)) + b"\x1a"
    for mode in ("wb", "wb", "ab"):
        with open(home / "a", mode, opener=files.open_file) as stream:
            stream.write(content)
    with closing(DISK.open(f"{home}/a", writable=True)) as file:
        file.fallocate(0, 1000)
        file.fdatasync()
        assert file.pread(2000, 0) == (content * 2).ljust(1000, b"\0")
        assert file.pread(1, 1 << 32) == file.pread(0, 0) == b""
    files.sync_path(home / "a")
    files.sync_path(home)


def test_threads_share_a_file_without_mixing_their_offsets(home):
    def work(number):
        block, found = bytes([number]) * 512, memoryview(bytearray(512))
        file.pwrite(memoryview(block), number * 512)
        assert file.pread_direct(found, number * 512) == 512
        assert found == file.pread(512, number * 512) == block
        return block

    with closing(DISK.create(f"{home}/a")) as file, ThreadPoolExecutor(8) as pool:
        expected = b"".join(pool.map(work, range(256)))
    assert (home / "a").read_bytes() == expected


def test_reader_keeps_a_file_that_is_renamed_and_removed(home):
    (home / "a").write_bytes(b"old")
    with closing(DISK.open(f"{home}/a")) as file:
        DISK.rename(f"{home}/a", f"{home}/b")
        DISK.unlink(f"{home}/b")
        assert file.pread(9, 0) == b"old"
    assert DISK.listing(str(home)) == []


def test_reader_keeps_a_file_that_is_replaced(home):
    if sys.platform == "win32" and hasattr(ctypes.windll.ntdll, "wine_get_version"):
        pytest.skip("Wine 8 lacks FILE_RENAME_FLAG_POSIX_SEMANTICS")
    (home / "a").write_bytes(b"old")
    with closing(DISK.open(f"{home}/a")) as file:
        write_file(DISK, str(home), "a", b"new")
        assert (file.pread(9, 0), (home / "a").read_bytes()) == (b"old", b"new")


def test_replacement_waits_for_a_program_that_holds_the_file(home, monkeypatch):
    (home / "a").write_bytes(b"old")
    with open(home / "a", "rb") as scanner:
        monkeypatch.setattr("time.sleep", lambda _: scanner.close())
        write_file(DISK, str(home), "a", b"new")
    assert (home / "a").read_bytes() == b"new"


def test_errors_have_the_usual_types(home):
    DISK.create(f"{home}/a").close()
    for error, call, path in (
        (FileExistsError, DISK.create, f"{home}/a"),
        (FileExistsError, DISK.mkdir, str(home)),
        (FileNotFoundError, DISK.open, f"{home}/no/a"),
        (FileNotFoundError, DISK.fsync_directory, f"{home}/no"),
        (FileNotFoundError, lambda old: DISK.rename(old, f"{home}/a"), f"{home}/no"),
        (IsADirectoryError, DISK.lock, str(home)),
    ):
        with pytest.raises(error) as caught:
            call(path)
        assert caught.value.filename == path


def test_lock_refuses_a_second_holder_but_no_reader(home):
    (home / "lock").write_bytes(b"text")
    with closing(DISK.lock(f"{home}/lock")):
        with pytest.raises(StartRefused, match="in use"):
            DISK.lock(f"{home}/lock")
        assert (home / "lock").read_bytes() == b"text"
    DISK.lock(f"{home}/lock").close()


def test_waiting_lock_is_granted_after_the_release(home):
    with closing(DISK.lock(f"{home}/lock")):
        fd = files.open_for_lock(home / "lock")
        waiter = threading.Thread(target=lambda: files.lock(fd, wait=True))
        waiter.start()
        waiter.join(0.1)
        assert waiter.is_alive()
    waiter.join()
    with pytest.raises(StartRefused):
        DISK.lock(f"{home}/lock")
    os.close(fd)


def test_blob_disk_has_one_holder_and_a_query_writes_nothing(home):
    assert (is_locked(str(home)), os.listdir(home)) == (False, [])
    lock = DiskLock()
    assert lock.acquire(str(home))
    assert is_locked(str(home))
    assert not DiskLock().acquire(str(home))
    lock.release()
    assert not is_locked(str(home))


def test_identity_survives_a_replacement_but_not_a_copy(home):
    (home / "a").touch()
    written = []
    write_file(DISK, str(home), "a", lambda own: written.append(own) or b"text")
    shutil.copy2(home / "a", home / "b")
    with closing(DISK.open(f"{home}/a")) as own, closing(DISK.open(f"{home}/b")) as copy:
        assert written[0].matches(own.identity())
        assert not written[0].matches(copy.identity())


def test_space_and_volume_are_reported(home):
    assert 0 < free_bytes(home) <= files.space(home).total_bytes == shutil.disk_usage(home).total
    assert volume_of(f"{home}/missing") == volume_of(str(home))


def _is_private(path):
    if sys.platform != "win32":
        return not path.stat().st_mode & 0o077
    api, dacl = ctypes.windll.advapi32, 4
    descriptor, text = ctypes.create_string_buffer(4096), ctypes.c_wchar_p()
    assert api.GetFileSecurityW(str(path), dacl, descriptor, 4096, ctypes.byref(ctypes.c_ulong()))
    assert api.ConvertSecurityDescriptorToStringSecurityDescriptorW(
        descriptor, 1, dacl, ctypes.byref(text), None
    )
    admitted = {entry.rpartition(";")[2] for entry in text.value.split(")")[:-1]}
    # The built-in administrator is spelled LA.
    return admitted - {"SY"} in ({files.current_user()}, {"LA"})


def test_new_files_and_directories_are_private(home):
    key = home.parent / "key"
    with open(key, "wb", opener=files.open_file) as stream:
        assert files.owner_of(stream.fileno()) == files.owner_of(home) == files.current_user()
    assert _is_private(key)
    assert _is_private(home)


@windows_only
def test_existing_directory_becomes_private(home):
    assert not _is_private(home.parent)
    files.protect_directory(home.parent)
    assert _is_private(home.parent)


def test_tree_is_read_only_below_its_root(home):
    (home / "a").write_bytes(b"\r\n")
    with open_below(home.parent, f"{home.name}/a") as fd:
        assert os.read(fd, 9) == b"\r\n"
        assert os.path.samestat(os.fstat(fd), status_below(home, "a"))
    with folder_below(home.parent, home.name) as folder:
        assert os.listdir(folder) == ["a"]
    for path in (f"../{home.name}/a", f"..\\{home.name}\\a", str(home / "a"), "a.", "NUL", "no"):
        with pytest.raises(OSError, match=r"Err") as caught, open_below(home, path):
            pass
        assert caught.value.errno in (errno.ENOENT, errno.EINVAL)


@windows_only
@pytest.mark.parametrize("path", ["C:\\a\tb", r"C:\a?", r"C:\aux\a", r"C:\a:b", r"\\?\C:\a"])
def test_path_that_windows_cannot_use_is_refused(path):
    assert check_data_path(path, [path])[0]
    assert check_blob_dirs([path], r"C:\data")


def test_native_path_is_accepted(home):
    path = str(Path(home, "[a", "b]"))
    assert check_data_path(path, [path]) == ([], [])


def test_blob_directories_that_differ_in_case_are_distinct_only_on_linux(home):
    problems = check_blob_dirs([str(home / "disk"), str(home / "DISK")], str(home / "data"))
    assert len(problems) == (sys.platform != "linux")


def test_advised_command_quotes_a_path_with_a_space(home):
    assert f"`sos rejoin '{home}'`" in left_behind_message(str(home))
