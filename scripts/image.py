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
import subprocess
import sys
from pathlib import Path

from _environment import ROOT, fail, run_inside, say

_CACHE = ROOT / "build" / "image"
_BASE = "localhost/sos-base"
_CHECKS = ("tests/integration/admin/image_checks.py", "tests/integration/minio/image_checks.py")
PROGRAMS = ("buildah", "podman", "runc", "mmdebstrap")
# Podman limits the length of the run root's path.
_STORAGE = (f"--root={_CACHE / 'storage'}", "--runroot=/run/sos-image", "--cgroup-manager=cgroupfs")
_PODMAN = ("podman", *_STORAGE, "--runtime=runc", "--events-backend=none")
# During the build, pip trusts the same authorities as this machine, which may use a mirror.
_AUTHORITIES = "/run/authorities.crt"


def _run(*command: str | Path) -> None:
    if subprocess.run(command, cwd=ROOT).returncode != 0:
        fail(f"{command[0]} failed; see its output above")


def _make_base() -> None:
    if subprocess.run([*_PODMAN, "image", "exists", _BASE]).returncode == 0:
        return
    archive = _CACHE / "debian.tar"
    if not archive.exists():
        say("making the base image from Debian's packages")
        partial = _CACHE / "partial.tar"
        _run("mmdebstrap", "--variant=apt", "--dpkgopt=force-unsafe-io", "bookworm", partial)
        partial.rename(archive)
    _run(*_PODMAN, "import", f"--change=ENV=PIP_CERT={_AUTHORITIES}", archive, _BASE)


def _build(*options: str) -> None:
    _run(
        "buildah",
        *_STORAGE,
        "build",
        "--layers",
        "--format=docker",  # The OCI format has no health check.
        "--pull-never",
        "--isolation=chroot",
        f"--build-arg=BASE={_BASE}",
        f"--volume=/etc/ssl/certs/ca-certificates.crt:{_AUTHORITIES}:ro",
        *options,
        ".",
    )


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--no-build", action="store_true", help="test the last images again")
    options, pytest_arguments = parser.parse_known_args()
    if os.geteuid() != 0 or not all(map(shutil.which, PROGRAMS)):
        fail(f"this needs root, and `apt-get install {' '.join(PROGRAMS)}`")
    run_inside("dev")
    if not options.no_build:
        _CACHE.mkdir(parents=True, exist_ok=True)
        _make_base()
        _build("--tag=localhost/sos")
        _build("--tag=localhost/sos-minio", "--target=minio")
    pytest = [sys.executable, "-m", "pytest", *_CHECKS]
    environment = {**os.environ, "PODMAN": shlex.join(_PODMAN)}
    return subprocess.run([*pytest, *pytest_arguments], cwd=ROOT, env=environment).returncode


if __name__ == "__main__":
    sys.exit(main())
