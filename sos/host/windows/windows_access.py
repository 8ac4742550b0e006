"""Owners and private files on Windows, where an access control list (DACL) replaces the mode."""

import ctypes
import errno
import msvcrt
import os
import struct
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from ctypes import byref
from ctypes.wintypes import BOOL, DWORD, HANDLE, LPVOID, LPWSTR, WORD
from functools import cache
from typing import Final

assert sys.platform == "win32"

from sos.host.windows.windows_api import check, declare  # noqa: E402

_CURRENT_PROCESS_TOKEN: Final = -4
_TOKEN_USER: Final = 1
_SE_FILE_OBJECT: Final = 1
_OWNER: Final = 1
_DACL: Final = 4
_PROTECTED_DACL: Final = 0x80000000
_SE_DACL_PROTECTED: Final = 0x1000
_FILE_PERSISTENT_ACLS: Final = 8

_free = declare("kernel32.LocalFree", LPVOID)
_volume_root = declare("kernel32.GetVolumePathNameW", LPWSTR, LPWSTR, DWORD)
_volume = declare("kernel32.GetVolumeInformationW", LPWSTR, LPWSTR, DWORD, *[LPVOID] * 4, DWORD)
_token = declare("advapi32.GetTokenInformation", HANDLE, DWORD, LPVOID, DWORD, LPVOID)
_format_sid = declare("advapi32.ConvertSidToStringSidW", LPVOID, LPVOID)
_parse = declare(
    "advapi32.ConvertStringSecurityDescriptorToSecurityDescriptorW", LPWSTR, DWORD, LPVOID, LPVOID
)
_get_by_handle = declare("advapi32.GetSecurityInfo", HANDLE, DWORD, DWORD, *[LPVOID] * 5)
_get_by_name = declare("advapi32.GetNamedSecurityInfoW", LPWSTR, DWORD, DWORD, *[LPVOID] * 5)
_set_by_name = declare("advapi32.SetNamedSecurityInfoW", LPWSTR, DWORD, DWORD, *[LPVOID] * 4)
_get_control = declare("advapi32.GetSecurityDescriptorControl", *[LPVOID] * 3)
_get_dacl = declare("advapi32.GetSecurityDescriptorDacl", *[LPVOID] * 4)


@cache
def current_user() -> str:
    answer = (LPVOID * 32)()  # TOKEN_USER starts with a pointer to the SID, which follows it.
    size = DWORD(ctypes.sizeof(answer))
    check(_token(_CURRENT_PROCESS_TOKEN, _TOKEN_USER, answer, size, byref(size)))
    return _sid_text(LPVOID(answer[0]))


def owner_of(target: str | os.PathLike[str] | int) -> str:
    with _security_of(target) as (owner, _):
        return _sid_text(owner)


def access_advice(_path: str) -> str:
    return "give this user full control of it"


def private_attributes() -> bytes:
    """The SECURITY_ATTRIBUTES for a new object that only this user and the system can access."""
    layout = struct.Struct("LPi0P")
    return layout.pack(layout.size, _private_descriptor().value, False)


def protect_directory(path: str | os.PathLike[str]) -> None:
    """Replace the access that a directory and its content inherit, as they do after a copy."""
    path = os.path.realpath(path)
    root = ctypes.create_unicode_buffer(len(path) + 2)
    features = DWORD()
    check(_volume_root(path, root, len(root)), path)
    check(_volume(root, None, 0, None, None, byref(features), None, 0), path)
    if not features.value & _FILE_PERSISTENT_ACLS:
        raise OSError(errno.ENOTSUP, "its file system cannot keep files private: use NTFS", path)
    control = WORD()
    dacl = LPVOID()
    with _security_of(path) as (_, descriptor):
        check(_get_control(descriptor, byref(control), byref(DWORD())), path)
    if control.value & _SE_DACL_PROTECTED or os.path.ismount(path):
        return  # The directory inherits nothing: SOS or an administrator has chosen its list.
    check(_get_dacl(_private_descriptor(), byref(BOOL()), byref(dacl), byref(BOOL())))
    code = _set_by_name(path, _SE_FILE_OBJECT, _DACL | _PROTECTED_DACL, None, None, dacl, None)
    check(code == 0, path, code)


@cache
def _private_descriptor() -> LPVOID:
    # P refuses the parent's entries, OICI passes an entry on to children, and FA is full access.
    user = current_user()
    descriptor = LPVOID()
    check(_parse(f"O:{user}D:P(A;OICI;FA;;;{user})(A;OICI;FA;;;SY)", 1, byref(descriptor), None))
    return descriptor


@contextmanager
def _security_of(target: str | os.PathLike[str] | int) -> Iterator[tuple[LPVOID, LPVOID]]:
    owner = LPVOID()
    descriptor = LPVOID()
    request = (_SE_FILE_OBJECT, _OWNER | _DACL, byref(owner), None, None, None, byref(descriptor))
    if isinstance(target, int):
        code = _get_by_handle(msvcrt.get_osfhandle(target), *request)
    else:
        code = _get_by_name(os.fspath(target), *request)
    check(code == 0, str(target), code)
    try:
        yield owner, descriptor
    finally:
        _free(descriptor)


def _sid_text(sid: LPVOID) -> str:
    text = LPWSTR()
    check(_format_sid(sid, byref(text)))
    try:
        return str(text.value)
    finally:
        _free(text)
