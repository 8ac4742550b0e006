"""The master key setting, as people really save it, and key wrapping."""

import os

import pytest

from sos.base.crypto.key_wrapping import MasterKeyUnavailable, WrappedKey
from sos.base.errors import ConfigProblems
from sos.config.loader import load
from sos.config.master_key import MasterKeys
from sos.config.rendering import describe

KEY, OTHER = "ab" * 32, "cd" * 32
KEY_ID = "c3d8356c476d6a8c"
WRAPPED = (
    "49238c55a84ceab22e26c6f142b6d3c56c92d210f7bd806e70466e6977f49416"
    "ae8e6cbce7d211441842952fcf1ba1ff"
)


def configured(tmp_path, content=None, **environment):
    flags = {"data": str(tmp_path / "data")}
    if content is not None:
        (tmp_path / "key").write_bytes(content)
        flags["master-key-file"] = str(tmp_path / "key")
    return load(flags, environment=environment)


def test_key_id_and_wrapped_bytes_are_pinned():
    keys = MasterKeys(KEY)
    wrapped = WrappedKey(KEY_ID, bytes.fromhex(WRAPPED))
    assert keys.wrap(KEY_ID, b"x" * 32) == wrapped
    assert keys.unwrap(wrapped) == b"x" * 32


@pytest.mark.parametrize(
    "content",
    [
        KEY.encode(),
        f"{KEY.upper()}\r\n".encode("utf-8-sig"),
        f"# production\n\n  '{KEY}'  # since May\n{KEY}\n".encode(),
        f'export SOS_MASTER_KEY="{KEY}"\n'.encode(),
    ],
)
def test_key_file_is_read_in_any_usual_form(tmp_path, content):
    config = configured(tmp_path, content)
    assert MasterKeys(config.secrets.master_key).key_ids() == (KEY_ID,)
    assert KEY not in describe(config) + repr(config)


@pytest.mark.parametrize("text", ["", KEY[:-1], KEY + OTHER, KEY[:-1] + "g", f"{KEY}\nabab"])
def test_malformed_key_is_refused_without_being_quoted(tmp_path, text):
    with pytest.raises(ConfigProblems, match=r"--master-key-file .*openssl rand") as refusal:
        configured(tmp_path, text.encode())
    assert "abab" not in str(refusal.value)


def test_file_and_variable_exclude_each_other(tmp_path):
    with pytest.raises(ConfigProblems, match="give one of them"):
        configured(tmp_path, KEY.encode(), SOS_MASTER_KEY=KEY)


def test_unknown_key_and_altered_ciphertext_are_not_damage():
    wrapped = MasterKeys(KEY).wrap(KEY_ID, b"secret")
    with pytest.raises(MasterKeyUnavailable, match=KEY_ID):
        MasterKeys(OTHER).unwrap(wrapped)
    with pytest.raises(MasterKeyUnavailable):
        MasterKeys(KEY).unwrap(WrappedKey(KEY_ID, wrapped.ciphertext[::-1]))


def test_changed_file_is_reloaded_and_a_bad_edit_loses_no_key(tmp_path):
    path = tmp_path / "key"
    path.write_text(f"{OTHER}\n{KEY}\n")
    keys = MasterKeys(OTHER, str(path))
    wrapped = keys.wrap(KEY_ID, b"secret")
    path.write_text("oops")
    assert KEY_ID in keys.key_ids()
    assert "64 hex digits" in keys.problem
    path.write_text(OTHER)
    assert KEY_ID not in keys.key_ids()
    assert (keys.unwrap(wrapped), keys.problem) == (b"secret", "")


def test_pipe_is_not_read_again(tmp_path):
    os.mkfifo(tmp_path / "pipe")
    assert MasterKeys(KEY, str(tmp_path / "pipe")).key_ids() == (KEY_ID,)
