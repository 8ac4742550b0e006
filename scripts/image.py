"""Build both images with Buildah and test them with Podman, without a daemon or a registry.

    sudo python3 scripts/image.py [-k EXPRESSION]

The base image is made from Debian's packages. The containers can reach only each other. The script
needs root, and the packages buildah, podman, runc, mmdebstrap and iproute2. It keeps the base and
the layers in build/image; delete that directory to start afresh. Other arguments go to pytest.
"""

from __future__ import annotations

import argparse
import os
import shlex
import shutil
import signal
import subprocess
import sys
from pathlib import Path

from _environment import ROOT, fail, run_inside, say

_CACHE = ROOT / "build" / "image"
BASE = "localhost/sos-base"
_CHECKS = ("tests/integration/admin/image_checks.py", "tests/integration/minio/image_checks.py")
PROGRAMS = ("buildah", "podman", "runc", "mmdebstrap")
TARGETS = {"sos": "node", "sos-minio": "minio"}  # each image's stage in the Dockerfile
NEEDS = f"root on Linux, and `apt-get install {' '.join(PROGRAMS)}`"
# Podman limits the length of the run root's path.
_STORAGE = (f"--root={_CACHE / 'storage'}", "--runroot=/run/sos-image", "--cgroup-manager=cgroupfs")
PODMAN = ("podman", *_STORAGE, "--runtime=runc", "--events-backend=none")
# During the build, pip trusts the same authorities as this machine, which may use a mirror.
_AUTHORITIES = "/run/authorities.crt"


def can_build() -> bool:
    return sys.platform == "linux" and os.geteuid() == 0 and all(map(shutil.which, PROGRAMS))


def call(*command: str | Path, **variables: str) -> int:
    """Run a program in the checkout, and return its exit code.

    After Ctrl-C, the program gets the time to remove its containers and mounts.
    """
    environment = os.environ | variables
    with subprocess.Popen(
        command, cwd=ROOT, env=environment, stdin=subprocess.DEVNULL, start_new_session=True
    ) as process:
        try:
            return process.wait()
        except KeyboardInterrupt, SystemExit:
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGINT)
                process.wait()
            raise


def _run(*command: str | Path) -> None:
    if call(*command) != 0:
        fail(f"{command[0]} failed; see its output above")


def _make_base() -> None:
    if subprocess.run([*PODMAN, "image", "exists", BASE]).returncode == 0:
        return
    archive = _CACHE / "debian.tar"
    if not archive.exists():
        say("making the base image from Debian's packages")
        partial = _CACHE / "partial.tar"
        _run("mmdebstrap", "--variant=apt", "--dpkgopt=force-unsafe-io", "bookworm", partial)
        partial.rename(archive)
    _run(*PODMAN, "import", f"--change=ENV=PIP_CERT={_AUTHORITIES}", archive, BASE)


def build(base: str, *options: str) -> None:
    _run(
        "buildah",
        *_STORAGE,
        "build",
        "--layers",
        "--format=docker",  # The OCI format has no health check.
        "--pull-never",
        "--isolation=chroot",
        f"--build-arg=BASE={base}",
        f"--volume=/etc/ssl/certs/ca-certificates.crt:{_AUTHORITIES}:ro",
        *options,
        ".",
    )


def build_images(pulled_base: str | None = None) -> None:
    """Build both images. Several test processes may call this at once, and take turns."""
    import fcntl  # Other systems import this module too.

    _CACHE.mkdir(parents=True, exist_ok=True)
    with (_CACHE / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if pulled_base:
            _run(*PODMAN, "pull", pulled_base)
        else:
            _make_base()
        for name, target in TARGETS.items():
            build(pulled_base or BASE, f"--tag=localhost/{name}", f"--target={target}")


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    source = parser.add_mutually_exclusive_group()
    source.add_argument("--no-build", action="store_true", help="test the last images again")
    source.add_argument("--base", metavar="IMAGE", help="pull this base image from its registry")
    options, pytest_arguments = parser.parse_known_args()
    if not can_build():
        fail(f"this needs {NEEDS}")
    run_inside("dev")
    if not options.no_build:
        build_images(options.base)
    pytest = (sys.executable, "-m", "pytest", *_CHECKS)
    return call(*pytest, *pytest_arguments, PODMAN=shlex.join(PODMAN))


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        say("stopped")
        sys.exit(130)
