"""Build both images with Buildah and test them with Podman, without a daemon or a registry.

    sudo python3 scripts/image.py [-k EXPRESSION]

The base image is made from Debian's packages and conda-forge's Python. The containers can reach
only each other. The script needs root, micromamba, and the packages buildah, podman, runc,
mmdebstrap and iproute2. It keeps the base and the layers in build/image; delete that directory to
start afresh. Other arguments go to pytest.
"""

import argparse
import os
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

from _environment import ROOT, fail, run_inside, say

_CACHE = ROOT / "build" / "image"
PYTHON_VERSION = "3.15"
BASE = f"localhost/sos-base:python{PYTHON_VERSION}"
# In /usr/local itself, conda-forge's libraries and programs would replace Debian's, as for curl.
_PYTHON_PREFIX = "/usr/local/python"
_CHECKS = ("tests/integration/admin/image_checks.py", "tests/integration/minio/image_checks.py")
PROGRAMS = ("buildah", "podman", "runc", "mmdebstrap")
TARGETS = {"sos": "node", "sos-minio": "minio"}  # each image's stage in the Dockerfile
NEEDS = f"root on Linux, `apt-get install {' '.join(PROGRAMS)}`, and micromamba or --base"
# Podman limits the length of the run root's path.
_STORAGE = (f"--root={_CACHE / 'storage'}", "--runroot=/run/sos-image", "--cgroup-manager=cgroupfs")
PODMAN = ("podman", *_STORAGE, "--runtime=runc", "--events-backend=none")
# During the build, pip trusts the same authorities as this machine, which may use a mirror.
_AUTHORITIES = "/run/authorities.crt"


def can_build(pulled_base: str | None = None) -> bool:
    programs = PROGRAMS if pulled_base else (*PROGRAMS, "micromamba")
    return sys.platform == "linux" and os.geteuid() == 0 and all(map(shutil.which, programs))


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


def _install_python(home: Path) -> None:
    """Install a Python that runs once ``home`` is copied to ``_PYTHON_PREFIX``.

    As in the Dockerfile's default base, it trusts the system's authorities and has no bytecode.
    """
    _run(
        *("micromamba", "create", "--yes", "--quiet", "--no-pyc", "--always-copy"),
        *("--override-channels", "--channel=conda-forge", f"python={PYTHON_VERSION}"),
        *("--prefix", home, "--relocate-prefix", _PYTHON_PREFIX),
    )
    for bytecode in list(home.rglob("__pycache__")):
        shutil.rmtree(bytecode)
    (home / "ssl/cert.pem").unlink()
    (home / "ssl/cert.pem").symlink_to("/etc/ssl/certs/ca-certificates.crt")
    _run("chmod", "-R", "a+rX,go-w", home)


def _make_base() -> None:
    if subprocess.run([*PODMAN, "image", "exists", BASE]).returncode == 0:
        return
    say("making the base image from Debian's packages and conda-forge's Python")
    with tempfile.TemporaryDirectory(dir=_CACHE) as scratch:
        python = Path(scratch, "python")
        archive = Path(scratch, "base.tar")
        _install_python(python)
        _run(
            *("mmdebstrap", "--variant=apt", "--dpkgopt=force-unsafe-io"),
            f'--customize-hook=cp -a {shlex.quote(str(python))} "$1{_PYTHON_PREFIX}"',
            f'--customize-hook=ln -s {_PYTHON_PREFIX}/bin/python3 "$1/usr/local/bin/"',
            *("bookworm", archive),
        )
        # The default base has this command, which the images must not inherit.
        changes = (f"--change=ENV=PIP_CERT={_AUTHORITIES}", '--change=CMD=["python3"]')
        _run(*PODMAN, "import", *changes, archive, BASE)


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
    if not can_build(options.base):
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
