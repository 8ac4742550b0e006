"""The built image, under Podman. `scripts/image.py` runs this file, also for test_image.py."""

import os
import re
import secrets
import shlex
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest
import yaml

from tests.support.cluster.objects import until
from tests.support.cluster.podman import LIMITS, podman
from tests.support.faults.tmpfs import small_disk
from tests.support.s3.tls import make_certificate

pytestmark = pytest.mark.timeout(600)

IMAGE = "localhost/sos"
COMPOSE = Path(__file__).parents[3] / "deploy" / "compose.single.yaml"
S3 = "http://127.0.0.1:9000"
ROOT_USER = ("--env=MINIO_ROOT_USER=admin", "--env=MINIO_ROOT_PASSWORD=a-long-password")
CURL = ("curl", "--fail", "--silent", "--show-error")
SIGNED_CURL = (
    *CURL,
    *("--aws-sigv4", "aws:amz:us-east-1:s3", "--user", "admin:a-long-password"),
    *("--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD"),
)
RUN = ("run", "--pull=never", "--network=none", "--cap-drop=all", "--read-only", *LIMITS)


@contextmanager
def container(*arguments):
    """Yield a function that runs a command in the container. SIGTERM must then stop it cleanly."""
    name = f"sos-{secrets.token_hex(4)}"
    try:
        podman(*RUN, "--detach", f"--name={name}", *arguments)
        yield lambda *command, **options: podman("exec", name, *command, **options)
        podman("stop", "--time=30", name)
        assert podman("wait", name).stdout.strip() == "0"
    finally:
        sys.stderr.write(podman("logs", name, check=False).stderr)
        podman("rm", "--force", "--volumes", name, check=False)


@pytest.fixture
def volume():
    name = f"sos-{secrets.token_hex(4)}"
    yield name
    podman("volume", "rm", "--force", name)


def test_default_command_serves_as_user_999(volume):
    with container(f"--volume={volume}:/var/lib/sos", IMAGE) as run:
        run("mc", "ready", "local")

        assert run("stat", "--format=%u %a", "/var/lib/sos/root-keys").stdout == "999 600\n"
        assert "n1" in run("sos", "status").stdout
        run("python", "-c", "import sos")  # The three-node Compose file needs `python`.
        run("python", "-c", "import aio_pika, aiokafka, nats")  # The extra `queues`.


def test_python_is_optimized_and_compiles_no_module():
    code = "import sos.cli.serve, sysconfig; print(sysconfig.get_config_var('CONFIG_ARGS'))"

    done = podman(*RUN, "--rm", "--entrypoint=python", IMAGE, "-v", "-c", code)

    assert "--enable-optimizations" in done.stdout
    loaded = re.findall(r"^# code object from '?([^'\n]+)", done.stderr, re.MULTILINE)
    assert {Path(file).suffix for file in loaded} == {".pyc"}


def test_authority_that_is_added_to_the_system_is_trusted(tmp_path):
    certificate, key = make_certificate(tmp_path)
    options = ("--user=0", "--read-only=false", f"--volume={tmp_path}:{tmp_path}:ro")
    tls = (f"--env=SOS_S3_TLS_CERT={certificate}", f"--env=SOS_S3_TLS_KEY={key}")
    url = "https://127.0.0.1:9000/_sos/readyz"
    code = (
        "import sos.net.trust, urllib.request;"
        f"urllib.request.urlopen('{url}', context=sos.net.trust.verifying_context())"
    )

    with container(*options, *tls, IMAGE) as run:
        run(*CURL, "--insecure", "--retry", "150", "--retry-delay", "1", "--retry-all-errors", url)
        assert "CERTIFICATE_VERIFY_FAILED" in run("python", "-c", code, check=False).stderr

        run("cp", certificate, "/usr/local/share/ca-certificates/own.crt")
        run("update-ca-certificates")

        run("python", "-c", code)


def test_compose_service_keeps_its_objects_under_any_user(volume):
    service = yaml.safe_load(COMPOSE.read_text())["services"]["sos"]
    options = (*ROOT_USER, "--user=12345:54321", "--passwd=false", f"--volume={volume}:/data")
    _, *health_check = service["healthcheck"]["test"]

    with container(
        *options, "--env=MINIO_DEFAULT_BUCKETS=photos", IMAGE, *service["command"]
    ) as run:
        until(lambda: run(*health_check, check=False).returncode == 0 or None, "health", 120)
        run(*SIGNED_CURL, "--request", "PUT", "--data", "kept", f"{S3}/photos/a")

        assert "<html" in run(*CURL, "--location", "http://127.0.0.1:9001/").stdout
        assert "n1" in run("sos", "status").stdout
        # Docker gives a new volume this mode, and does not change its owner as Podman does.
        assert run("stat", "--format=%a", "/data").stdout == "1777\n"

    with container(
        *options, "--env=MINIO_DEFAULT_BUCKETS=", IMAGE, "minio", "server", "/data"
    ) as run:
        run("mc", "ready", "local")

        assert run(*SIGNED_CURL, f"{S3}/photos/a").stdout == "kept"


@pytest.fixture
def drives(tmp_path):
    """Four mounted drives below a shared mount, as on a host with systemd."""
    with small_disk(tmp_path, 1 << 20):
        tmp_path.chmod(0o755)
        subprocess.run(["mount", "--make-shared", tmp_path], check=True)
        paths = [tmp_path / f"d{number}" for number in range(1, 5)]
        for path in paths:
            path.mkdir()
            mount_empty_drive(path)
        yield paths


def mount_empty_drive(path):
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=256m,mode=755", "tmpfs", path], check=True)
    os.chown(path, 999, -1)


def unmount(path):
    subprocess.run(["umount", "--lazy", path], check=True)


def drives_container(parent, propagation="rslave"):
    """Run the service of compose.drives.yaml, with ``parent`` for the host's /mnt/sos."""
    service = yaml.safe_load(COMPOSE.with_name("compose.drives.yaml").read_text())["services"][
        "sos"
    ]
    (volume,) = service["volumes"]
    volume = volume.replace("rslave", propagation).replace("/mnt/sos", str(parent), 1)
    variables = {**service["environment"], "MINIO_DEFAULT_BUCKETS": "photos"}
    options = [f"--env={name}={text}" for name, text in variables.items() if "$" not in text]
    return container(*ROOT_USER, *options, f"--volume={volume}", IMAGE, *service["command"])


def wait_for_doctor(run):
    run("bash", "-c", "until sos doctor; do ((SECONDS < 160)) || exit 1; sleep 4; done")


def holds_data(drive):
    """The manual's last step of a replacement, which runs on the host."""
    command = ["find", drive / "blobs", drive / "catalog", "-type", "f", "-size", "+1"]
    return b"/blobs/" in subprocess.run(command, capture_output=True).stdout


def upload_photos(run):
    wait_for_doctor(run)
    run(*SIGNED_CURL, "--upload-file", "/usr/bin/curl", f"{S3}/photos/[1-16]")


def check_photos(run):
    for key in range(1, 17, 5):
        download = shlex.join((*SIGNED_CURL, "--retry", "5", f"{S3}/photos/{key}"))
        run("sh", "-c", f"{download} | cmp - /usr/bin/curl")


def test_compose_drives_follow_a_swap_and_start_with_a_dead_drive(tmp_path, drives):
    with drives_container(tmp_path) as run:
        upload_photos(run)
        unmount(drives[1])
        mount_empty_drive(drives[1])

        until(lambda: holds_data(drives[1]), "the new drive holds data", 180)
        wait_for_doctor(run)

    unmount(drives[0])
    with drives_container(tmp_path) as run:
        run(
            *CURL, "--retry", "150", "--retry-delay", "1", "--retry-all-errors", f"{S3}/_sos/readyz"
        )

        check_photos(run)
        assert "/mnt/sos/d1" in run("sos", "doctor", check=False).stdout
        assert list(drives[0].iterdir()) == []


def test_last_step_shows_that_drives_need_a_restart_without_propagation(tmp_path, drives):
    with drives_container(tmp_path, "rprivate") as run:
        upload_photos(run)
        unmount(drives[1])
        mount_empty_drive(drives[1])

        wait_for_doctor(run)
        assert not holds_data(drives[1])

    with drives_container(tmp_path, "rprivate") as run:
        wait_for_doctor(run)

        until(lambda: holds_data(drives[1]), "the new drive holds data", 180)
        check_photos(run)


def test_shell_command_makes_a_bucket_in_a_directory_of_another_user(tmp_path):
    tmp_path.chmod(0o1777)
    options = (*ROOT_USER, f"--volume={tmp_path}:/data", "--entrypoint=sh")

    with container(*options, IMAGE, "-c", "mkdir -p /data/photos && minio server /data") as run:
        run("mc", "ready", "local")

        run(*CURL, f"{S3}/minio/health/live")
        assert "<Name>photos</Name>" in run(*SIGNED_CURL, f"{S3}/").stdout


def test_certificates_in_the_home_of_root_turn_on_tls(tmp_path):
    for file, name in zip(make_certificate(tmp_path), ("public.crt", "private.key"), strict=True):
        file.rename(tmp_path / name).chmod(0o644)
    tmp_path.chmod(0o755)
    options = (
        f"--volume={tmp_path}:/root/.minio/certs:ro",
        "--env=MC_HOST_tls=https://127.0.0.1:9000",
    )

    with container(*ROOT_USER, *options, IMAGE, "server", "/data") as run:
        assert "is ready" in run("mc", "ready", "tls", "--insecure").stdout


def test_unwritable_bind_mount_gets_advice_that_works(tmp_path):
    tmp_path.chmod(0o755)
    arguments = (*ROOT_USER, f"--volume={tmp_path}:/data", IMAGE, "server", "/data")

    refused = podman(*RUN, "--rm", *arguments, check=False)

    assert refused.returncode != 0
    assert "chown -R 999" in refused.stderr
    assert 'user: "0"' in refused.stderr
    assert list(tmp_path.iterdir()) == []
    with container("--user=0", *arguments) as run:
        run("mc", "ready", "local")
