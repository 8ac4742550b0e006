"""Both images, each Compose file and the manual's Testcontainers example, under Docker.

The engine cannot download packages, so it gets Buildah's images under the names that Compose uses.
"""

import subprocess
import sys
from functools import partial
from pathlib import Path

import pytest

from tests.deployed.docker_engine import SOCKET, running_engine
from tests.deployed.sandbox import WAIT_S, installer, network_of, run
from tests.deployed.stored import StoredObject, parse_root_keys
from tests.support.chaos.containers import Project, live_through
from tests.support.cluster.nodes import REPOSITORY
from tests.support.cluster.objects import until
from tests.support.faults.capabilities import needs
from tests.support.manual import read_blocks

pytestmark = [needs("jail"), pytest.mark.timeout(1800)]

URL = "http://127.0.0.1:9000"
KEYS = ("admin", "a-password-for-tests")
ROOT_LOGIN = {"MINIO_ROOT_USER": KEYS[0], "MINIO_ROOT_PASSWORD": KEYS[1]}
MOUNT_DRIVE = ("mount", "--mkdir", "-t", "tmpfs", "-o", "size=8G,uid=999,mode=700", "none")


@pytest.fixture(scope="module")
def shared_engine(images, tmp_path_factory):
    with running_engine(tmp_path_factory.mktemp("docker")) as engine:
        yield engine


@pytest.fixture
def engine(shared_engine):
    """The engine. During the test, 127.0.0.1 has the ports that it publishes."""
    with network_of(shared_engine.pid):
        yield shared_engine
    sys.stderr.write(shared_engine.remove_containers())


@pytest.fixture(scope="module")
def java(images):
    return installer.install_testcontainers()


def compose_command(engine, file, **variables):
    variables["COMPOSE_FILE"] = str(REPOSITORY / "deploy" / file)
    return partial(engine.docker, "compose", **ROOT_LOGIN, **variables)


def wait_for_success(program, *words):
    until(lambda: program(*words, check=False).returncode == 0, " ".join(words), WAIT_S)


def check_service(compose, service, stored):
    """The service is healthy, has a console, stops cleanly, and keeps its data when recreated."""
    wait_for_success(compose, "exec", "-T", service, "sos", "doctor")
    assert "<html" in run("curl", "-f", "--noproxy", "*", "http://127.0.0.1:9001/console/").stdout
    compose("stop")
    assert set(compose("ps", "--all", "--format={{.ExitCode}}").stdout.split()) == {"0"}
    compose("down")
    compose("up", "--detach", "--wait", service)
    assert stored.is_intact()


def test_every_compose_file_has_a_test():
    source = Path(__file__).read_text()
    assert all(path.name in source for path in REPOSITORY.glob("deploy/compose*.yaml"))


def test_image_keeps_its_data_after_a_kill(engine):
    docker = engine.docker
    docker("run", "-d", "--name=sos", "-p", "127.0.0.1:9000:9000", "-v", "sos:/var/lib/sos", "sos")
    wait_for_success(docker, "exec", "sos", "mc", "ready", "local")
    keys = parse_root_keys(docker("exec", "sos", "cat", "/var/lib/sos/root-keys").stdout)
    stored = StoredObject(URL, keys)

    docker("kill", "sos")
    docker("start", "sos")
    wait_for_success(docker, "exec", "sos", "mc", "ready", "local")

    assert stored.is_intact()
    docker("stop", "--time=60", "sos")
    assert engine.inspect("sos")["State"]["ExitCode"] == 0


def test_minio_image_becomes_healthy_and_serves_its_own_mc(engine):
    login = [f"--env={name}={value}" for name, value in ROOT_LOGIN.items()]
    engine.docker("run", "-d", "--name=minio", "-p", "127.0.0.1:9000:9000", *login, "sos-minio")
    until(
        lambda: engine.inspect("minio")["State"]["Health"]["Status"] == "healthy", "health", WAIT_S
    )

    assert StoredObject(URL, KEYS).is_intact()
    assert "cat" in engine.docker("exec", "minio", "mc", "ls", "local/photos").stdout


def test_compose_with_one_node(engine):
    engine.docker("tag", "sos", "sos-sos")
    compose = compose_command(engine, "compose.single.yaml", MINIO_DEFAULT_BUCKETS="photos")
    compose("up", "--detach", "--wait")
    check_service(compose, "sos", StoredObject(URL, KEYS, has_bucket=True))


def test_compose_with_an_init_script(engine):
    for service in ("minio", "init"):
        engine.docker("tag", "sos-minio", f"sos-minio-{service}")
    compose = compose_command(engine, "compose.minio.yaml")
    compose("up", "--detach")
    assert engine.docker("wait", "sos-minio-init-1").stdout == "0\n"
    check_service(compose, "minio", StoredObject(URL, KEYS, has_bucket=True))


def test_compose_fills_a_drive_that_the_host_replaces(engine):
    engine.docker("tag", "sos", "sos-sos")
    for number in range(1, 5):
        run(*engine.enter, *MOUNT_DRIVE, f"/mnt/sos/d{number}")
    compose = compose_command(engine, "compose.drives.yaml")
    compose("up", "--detach", "--wait")
    stored = StoredObject(URL, KEYS)
    wait_for_success(compose, "exec", "-T", "sos", "sos", "doctor")

    run(*engine.enter, "umount", "--lazy", "/mnt/sos/d2")
    run(*engine.enter, *MOUNT_DRIVE, "/mnt/sos/d2")

    catalog = Path(f"/proc/{engine.pid}/root/mnt/sos/d2/catalog")
    until(lambda: any(catalog.iterdir()), "a catalog on the new drive", WAIT_S)
    check_service(compose, "sos", stored)


def test_compose_with_three_nodes_survives_container_faults(engine):
    """Runs compose.yaml."""
    project = Project(print, engine.variables)
    for service in ("n1", "n2", "n3"):
        engine.docker("tag", "sos", f"{project.name}-{service}")
    live_through(project)


def test_testcontainers_example(engine, java, tmp_path):
    pages = ("docs/guides/minio.md", "docs/reference/minio-server.md")
    blocks = [block for page in pages for block in read_blocks(page)]
    [lines] = [block.code for block in blocks if block.language == "java"]
    frame = (Path(__file__).parent / "testcontainers/Example.java").read_text()
    source = tmp_path / "Example.java"
    source.write_text(frame.replace("// LINES OF THE MANUAL", lines))
    variables = engine.variables | {
        "DOCKER_HOST": f"unix://{SOCKET}",
        "TESTCONTAINERS_HOST_OVERRIDE": "127.0.0.1",
        # Each of these would pull an image.
        "TESTCONTAINERS_RYUK_DISABLED": "true",
        "TESTCONTAINERS_CHECKS_DISABLE": "true",
    }
    # In the engine's namespaces, the library cannot fall back on another engine of this machine.
    command = [*engine.enter, *java, f"-Duser.home={tmp_path}", source]
    with subprocess.Popen(
        command, env=variables, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as example:
        url, *keys = example.stdout.readline().split()
        assert StoredObject(url, keys).is_intact()
    assert example.returncode == 0
