"""The settings of a first start: DIR, the default name, --buckets, the banner and text lines."""

import os

import pytest
from click.testing import CliRunner

from sos.base.errors import ConfigProblems
from sos.base.reporting.log_text import text_line
from sos.cli.commands import sos
from sos.config.loader import load
from sos.config.root_keys_file import RootPair
from sos.host.storage.atomic_file import encode_document
from sos.node.startup.banner import render_banner

SEEDS = "n1=127.0.0.1:7000,n2=127.0.0.1:7010"


def config(data, **flags):
    return load({"data": str(data), **flags}, environment={"SOS_CLUSTER_KEY": "k" * 16})


def check(*arguments):
    unset = {name: None for name in os.environ if name.startswith("SOS_")}
    return CliRunner(env=unset).invoke(sos, ["config", "check", *map(str, arguments)])


def test_new_single_node_is_named_n1(tmp_path):
    assert config(tmp_path).node.name == "n1"


def test_directory_supplies_its_name(tmp_path):
    (tmp_path / "identity").write_bytes(encode_document({"name": "n2"}))
    assert config(tmp_path, seeds=SEEDS).node.name == "n2"


def test_new_member_needs_a_name(tmp_path):
    with pytest.raises(ConfigProblems, match="--name is missing"):
        config(tmp_path, seeds=SEEDS)


def test_name_of_a_damaged_directory_is_not_guessed(tmp_path):
    (tmp_path / "identity").write_bytes(b"garbage")
    with pytest.raises(ConfigProblems, match="no name can be read"):
        config(tmp_path)


def test_directory_argument_must_agree_with_the_flag(tmp_path):
    assert f'data = "{tmp_path}"' in check(tmp_path, "--data", f"{tmp_path}/").output
    assert "differs from --data" in check(tmp_path, "--data", tmp_path / "other").output
    assert "overlap" in str(check(tmp_path, tmp_path / "other").exception)


def test_minio_directory_is_refused(tmp_path):
    (tmp_path / ".minio.sys").mkdir()
    assert "holds a MinIO store" in str(check(tmp_path).exception)


def test_bucket_names_are_checked_before_the_start(tmp_path):
    assert config(tmp_path, buckets=["one, two", "one"]).s3.buckets == ("one", "two")
    assert config(tmp_path, buckets="").s3.buckets == ()
    with pytest.raises(ConfigProblems, match="no bucket can have the name 'My_Bucket'"):
        config(tmp_path, buckets="one,My_Bucket")


def test_banner_shows_a_dialable_address_for_a_wildcard(tmp_path):
    banner = render_banner(config(tmp_path, s3=":9000", admin="[::]:9400"), RootPair("a", "s"))
    assert "AWS_ENDPOINT_URL=http://127.0.0.1:9000" in banner
    assert "http://[::1]:9400/console/" in banner


def test_banner_shows_the_website_port(tmp_path):
    assert "Websites" not in render_banner(config(tmp_path), RootPair("a", "s"))
    served = config(tmp_path, website=":8080", **{"website-domain": "a.test"})
    assert "Websites   http://BUCKET.a.test:8080/ (" in render_banner(served, RootPair("a", "s"))


def test_text_line_escapes_what_a_terminal_would_interpret():
    fields = {"key": "a\n\x1b[2J\x9b\u202e é", "keys": ["\x7f"], "status": 200, "id": b"\x01"}
    assert text_line("12:00:00", "info", "event", fields, has_color=False) == (
        '12:00:00 INFO  event key="a\\n\\u001b[2J\\x9b\\u202e é" keys=["\\x7f"] status=200 id=01\n'
    )
