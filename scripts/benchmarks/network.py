"""Moves this process into a network namespace, so that no store can reach another machine."""

import ctypes
import fcntl
import os
import socket
import struct
from functools import cache
from pathlib import Path
from typing import Final

# Inside a container, MinIO refuses loopback addresses for its peers. RFC 2544 reserves this address
# for benchmarks.
_SECOND_ADDRESS: Final = "198.18.0.1"
_CLONE_NEWUSER: Final = 0x10000000
_CLONE_NEWNET: Final = 0x40000000
# From netdevice(7).
_SIOCSIFFLAGS: Final = 0x8914
_SIOCSIFADDR: Final = 0x8916
_IFF_UP: Final = 1


@cache
def enter_private_network() -> str | None:
    """Enter a namespace that has only ``lo``, and return the second address of ``lo``.

    Returns None, and changes nothing, if the kernel does not permit it. Call this before starting a
    thread. Later calls stay in the same namespace.
    """
    user, group = os.geteuid(), os.getegid()
    if ctypes.CDLL(None).unshare(_CLONE_NEWNET | (_CLONE_NEWUSER if user else 0)) != 0:
        return None
    if user:
        Path("/proc/self/setgroups").write_text("deny")
        Path("/proc/self/uid_map").write_text(f"{user} {user} 1")
        Path("/proc/self/gid_map").write_text(f"{group} {group} 1")
    address = socket.inet_aton(_SECOND_ADDRESS)
    with socket.socket() as control:
        fcntl.ioctl(control, _SIOCSIFFLAGS, struct.pack("16sH22x", b"lo", _IFF_UP))
        request = struct.pack("16sH2x4s16x", b"lo:1", socket.AF_INET, address)
        fcntl.ioctl(control, _SIOCSIFADDR, request)
    return _SECOND_ADDRESS
