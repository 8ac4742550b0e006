"""The programs in deploy/bin and deploy/minio/bin, outside a container."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.support.cluster import shell
from tests.support.s3.endpoint import serve

PROGRAMS = Path(__file__).parents[3] / "deploy" / "bin"
needs_curl = pytest.mark.skipif(shutil.which("curl") is None, reason="needs curl")


@pytest.fixture
def environment(tmp_path):
    return {"PATH": f"{tmp_path}:{PROGRAMS}:{os.environ['PATH']}", "TMPDIR": str(tmp_path)}


def url_of(endpoint):
    return f"http://{endpoint.host}:{endpoint.port}"


def run(environment, *command):
    return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=60)


@pytest.mark.parametrize(
    ("given", "passed"),
    [
        (["serve", "--data", "/my data"], ["serve", "--data", "/my data"]),
        (["--version"], ["--version"]),
        (["sos", "status"], ["status"]),
        (["server", "/my data"], ["minio", "server", "/my data"]),
        (["minio", "server", "/data"], ["minio", "server", "/data"]),
        (["sh", "-c", "exec minio server /data"], ["minio", "server", "/data"]),
    ],
)
def test_entry_point_becomes_sos(tmp_path, environment, given, passed):
    """A shell that stayed in between would not pass on SIGTERM."""
    (tmp_path / "sos").write_text('#!/bin/sh\nprintf "%s\\n" "$PPID" "$@"\n')
    (tmp_path / "sos").chmod(0o755)

    done = run(environment, "docker-entrypoint.sh", *given)

    assert done.stdout.splitlines() == [str(os.getpid()), *passed]


@needs_curl
def test_mc_ready_waits_for_a_quorum(tmp_path, environment):
    with serve(tmp_path) as endpoint:
        endpoint.link.fail_barriers = True
        environment["MC_HOST_local"] = url_of(endpoint).replace("//", "//admin:p@ss/word@")
        with subprocess.Popen(
            ["mc", "ready", "local"], env=environment, stderr=subprocess.PIPE, text=True
        ) as mc:
            try:
                assert (
                    f"mc (SOS stand-in): {url_of(endpoint)} is not ready: HTTP 503\n" in mc.stderr
                )
                assert mc.poll() is None
                endpoint.link.fail_barriers = False
                assert mc.wait(60) == 0
            finally:
                mc.kill()


@needs_curl
def test_mc_alias_needs_a_ready_node(tmp_path, environment):
    with serve(tmp_path) as endpoint:
        set_alias = ("mc", "alias", "set", "store", url_of(endpoint), "admin", "password")
        assert run(environment, *set_alias).returncode == 0
        assert "'store' is ready" in run(environment, "mc", "ready", "store").stdout

    assert run(environment, *set_alias).returncode == 1


@pytest.mark.parametrize(
    "arguments",
    [
        "",
        "mb local/photos",
        "ready",
        "ready unknown",
        "ready local --maintenance",
        "alias set a/b http://127.0.0.1:1",
        "alias set store no-url",
    ],
)
def test_mc_refuses_the_rest_and_says_what_it_is(environment, arguments):
    done = run(environment, "mc", *arguments.split())

    assert done.returncode == 2
    assert "This is not MinIO's client" in done.stderr


@pytest.fixture
def start_minio_target(tmp_path, environment):
    """Run the entry point of the target `minio` with a `sos` that prints its arguments."""
    (tmp_path / "sos").write_text('#!/bin/sh\nprintf "%s\\n" "$@"\n')
    (tmp_path / "sos").chmod(0o755)
    environment["PATH"] = f"{PROGRAMS.parent}/minio/bin:{environment['PATH']}"

    def start(*arguments, **given):
        given = {"SKIP_CLIENT": "yes", "DATA_DIR": "/my data"} | given
        variables = {f"MINIO_{name}": text for name, text in given.items()}
        return run(environment | variables, "docker-entrypoint.sh", *arguments)

    return start


@pytest.mark.parametrize(
    ("given", "passed"),
    [
        ([], ["minio", "server", "/my data"]),
        (["minio-from-variables", "plan", "--json"], ["minio", "plan", "/my data", "--json"]),
        (["--version"], ["minio", "--version"]),
        (["server", "/data"], ["minio", "server", "/data"]),
        (["sos", "status"], ["status"]),
    ],
)
def test_minio_target_runs_minio_or_a_program(start_minio_target, given, passed):
    assert start_minio_target(*given).stdout.splitlines() == passed


def test_root_keys_for_the_alias_follow_minios_variables(tmp_path):
    (tmp_path / "password").write_text("two words\n")
    variables = {"MINIO_ROOT_USER": "admin", "MINIO_ROOT_PASSWORD_FILE": tmp_path / "password"}
    assert shell.run("minio root-keys", default_port=0, **variables).out == "admin\ntwo words\n"


@pytest.mark.parametrize(
    ("nodes", "urls"),
    [
        ("a,b; c:1", ["http://a:9100/d", "http://b:9100/d", "http://c:1/d"]),
        ("m{0...1}/e{0...1}", ["http://m{0...1}:9100/e{0...1}"]),
    ],
)
def test_bitnami_nodes_become_urls(start_minio_target, nodes, urls):
    done = start_minio_target(
        DISTRIBUTED_MODE_ENABLED="Yes",
        DISTRIBUTED_NODES=nodes,
        API_PORT_NUMBER="9100",
        DATA_DIR="/d",
    )

    assert done.stdout.splitlines() == ["minio", "server", *urls]


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("SCHEME", "https"),
        ("SCHEME", "tls"),
        ("DISTRIBUTED_MODE_ENABLED", "yes"),
        ("DISTRIBUTED_MODE_ENABLED", "yse"),
    ],
)
def test_unusable_bitnami_variable_stops_the_start(start_minio_target, name, text):
    done = start_minio_target(**{name: text})

    assert (done.returncode, done.stdout) == (2, "")
    assert f"MINIO_{name}" in done.stderr
