"""The ``sitecustomize`` module of the stand-in for macOS. ``macos.py`` installs it."""

import errno
import fcntl
import importlib
import json
import os
import selectors
import socket
import ssl
import sys
import sysconfig

_HERE = os.path.dirname(__file__)
_LINUX_FOLDERS = ("/proc/", "/sys/", "/dev/shm/")
_LINUX_FUNCTIONS = (
    *("epoll_", "eventfd", "fallocate", "fdatasync", "inotify_", "malloc_trim", "mallopt"),
    *("memfd_create", "posix_fa", "prctl", "preadv2", "renameat2", "sched_set", "setns", "statx"),
    *("sync_file_range", "syncfs", "syscall", "unshare"),
)
_SOCKET_PATH_BYTES_MAX = 103
_F_FULLFSYNC = 51


def _load_standard_library():
    """These modules would look for the compiled parts of a real macOS."""
    for name in ("asyncio", "ctypes.util", "urllib.request", "uuid"):
        importlib.import_module(name)
    sysconfig.get_config_vars()


def _remove_names():
    socket.TCP_KEEPALIVE = socket.TCP_KEEPIDLE
    selectors.DefaultSelector = selectors.PollSelector
    with open(os.path.join(_HERE, "missing.json")) as file:
        for module, names in json.load(file).items():
            for name in names:
                vars(importlib.import_module(module)).pop(name, None)
    os.process_cpu_count = os.cpu_count  # Linux's version calls sched_getaffinity.
    sys.modules["pyeclib"] = None


def _record_flushes():
    fsync, control, readlink = os.fsync, fcntl.fcntl, os.readlink

    def flush(call, file):
        fsync(file)
        descriptor = file if isinstance(file, int) else file.fileno()
        path = readlink(f"/proc/self/fd/{descriptor}")
        with open(os.path.join(_HERE, "flushes"), "a") as record:
            record.write(f"{call} {os.fstat(descriptor).st_ino} {path}\n")

    def control_or_flush(file, command, *arguments):
        if command != _F_FULLFSYNC:
            return control(file, command, *arguments)
        flush("F_FULLFSYNC", file)
        return 0

    os.fsync = lambda file: flush("fsync", file)
    fcntl.fcntl, fcntl.F_FULLFSYNC = control_or_flush, _F_FULLFSYNC


def _check_path(path):
    is_path = isinstance(path, str | bytes | os.PathLike)
    if is_path and f"{os.fsdecode(path)}/".startswith(_LINUX_FOLDERS):
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), path)


def _check_paths_of(owner, name):
    function = getattr(owner, name)

    def checked(*arguments, **options):
        for argument in arguments:
            _check_path(argument)
        return function(*arguments, **options)

    setattr(owner, name, checked)
    for capable in (os.supports_dir_fd, os.supports_fd, os.supports_follow_symlinks):
        if function in capable:
            capable.add(checked)


def _audit(event, arguments):
    if event in ("open", "os.listdir", "os.scandir"):
        _check_path(arguments[0])
    elif event == "ctypes.dlsym" and arguments[1].startswith(_LINUX_FUNCTIONS):
        raise AttributeError(f"{arguments[1]}: symbol not found")
    elif event == "socket.__new__" and arguments[2] == socket.SOCK_SEQPACKET:
        raise OSError(errno.EPROTONOSUPPORT, os.strerror(errno.EPROTONOSUPPORT))
    elif event in ("socket.bind", "socket.connect") and arguments[0].family == socket.AF_UNIX:
        address = os.fsencode(arguments[1])
        _check_path(address)
        if address.startswith(b"\0") or len(address) > _SOCKET_PATH_BYTES_MAX:
            raise OSError(errno.EINVAL, "macOS has no abstract or long socket addresses")


if __name__ == "sitecustomize":
    _remove_names()
    _load_standard_library()
    _record_flushes()
    for unaudited in ("stat", "lstat", "statvfs", "readlink"):
        _check_paths_of(os, unaudited)
    _check_paths_of(ssl.SSLContext, "load_cert_chain")
    sys.addaudithook(_audit)
    sys.platform = "darwin"
