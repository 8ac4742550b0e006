"""A key that is given in place of its file or its command appears in no message."""

import base64

import pytest

from sos.base.errors import ConfigProblems
from sos.cli.minio_variables import Variables
from sos.config.loader import load

RAW = bytes(range(224, 256))  # Its base64 has + and /.
HEX = RAW.hex()
BASE64 = base64.b64encode(RAW).decode()
KEYS = [
    *(HEX, HEX.upper(), HEX[:-1], f"{HEX},{HEX}", f"{HEX}\n{HEX}", f"SOS_MASTER_KEY={HEX}"),
    *(BASE64, f"my-key:{BASE64}", f"my-key:{BASE64[:-2]}", f"a:{BASE64},b:{BASE64}"),
    *(f"'my-key: {BASE64}'", f"~nobody-at-all:{BASE64}"),
]
VARIABLES = (
    "MASTER_KEY_FILE MASTER_KEY_COMMAND CLUSTER_KEY_FILE ADMIN_TOKEN_FILE ROOT_SECRET_KEY_FILE"
)


def assert_hidden(error):
    shown = " ".join(error.problems).lower()
    for key in (HEX, BASE64.lower()):
        assert not any(key[start : start + 8] in shown for start in range(len(key) - 7)), shown


@pytest.mark.parametrize("variable", VARIABLES.split())
def test_a_node_does_not_show_it(tmp_path, variable):
    for key in KEYS:
        with pytest.raises(ConfigProblems) as refused:
            load({"data": str(tmp_path)}, environment={f"SOS_{variable}": key})
        assert_hidden(refused.value)


def test_minio_mode_does_not_show_it():
    for key in KEYS:
        with pytest.raises(ConfigProblems) as refused:
            Variables({"MINIO_KMS_SECRET_KEY_FILE": key}).secret("KMS_SECRET_KEY")
        assert_hidden(refused.value)


def test_a_missing_file_is_still_named(tmp_path):
    path = "/run/secrets/a-rather-long-directory/for-the-master-key-of-sos"
    with pytest.raises(ConfigProblems) as refused:
        load({"data": str(tmp_path), "master-key-file": path}, environment={})
    assert path in refused.value.problems[0]


@pytest.mark.parametrize("variable", ["MASTER_KEY", "MASTER_KEY_FILE", "MASTER_KEY_COMMAND"])
@pytest.mark.parametrize("text", ["", " "])
def test_an_empty_source_does_not_start_a_node_without_a_master_key(tmp_path, variable, text):
    flags = {"data": str(tmp_path)}
    with pytest.raises(ConfigProblems) as refused:
        load(flags, environment={f"SOS_{variable}": text})
    assert f"SOS_{variable} is empty" in refused.value.problems[0]
    assert load(
        flags, environment={f"SOS_{variable}": text, "SOS_MASTER_KEY": HEX}
    ).secrets.master_key
