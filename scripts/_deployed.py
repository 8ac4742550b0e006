"""Installs and builds what tests/deployed runs. It starts no service."""

import shutil
import subprocess
import tempfile
from pathlib import Path

import image
from _environment import ROOT
from clients import install, java_home

# The programs that come from installed Debian packages.
TOOLS = {
    **{program: program for program in image.PROGRAMS},
    "ip": "iproute2",
    "iptables": "iptables",
    "systemd-nspawn": "systemd-container",
    "tini": "tini",
}
SYSTEMD_IMAGE = "localhost/sos-systemd"
_CACHE = ROOT / "build" / "deployed"
_TESTS = ROOT / "tests" / "deployed"


def install_docker() -> Path:
    """Unpack Debian's Docker, and return its /usr. Installing it would start an engine."""
    home = _CACHE / "docker"
    if not home.exists():
        _CACHE.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=_CACHE) as scratch:
            for words in (["update"], ["download", "docker.io", "containerd"]):
                subprocess.run(["apt-get", "-qq", *words], cwd=scratch, check=True)
            for archive in Path(scratch).glob("*.deb"):
                subprocess.run(["dpkg-deb", "--extract", archive, f"{scratch}/files"], check=True)
            Path(scratch, "files", "usr").rename(home)
    return home


def install_compose() -> Path:
    return next(path for path in install("compose").rglob("docker-compose") if path.is_file())


def install_testcontainers() -> list[str]:
    """Return the command that runs a Java source file with Testcontainers."""
    home = _CACHE / "testcontainers"
    shutil.rmtree(home, ignore_errors=True)
    shutil.copytree(_TESTS / "testcontainers", home)
    maven = ["mvn"]  # The machine's own Maven knows its mirrors and certificate authorities.
    java = "java"
    if not (shutil.which("mvn") and shutil.which("javac")):
        maven = ["env", f"JAVA_HOME={java_home()}", str(install("jdk") / "bin" / "mvn")]
        java = str(java_home() / "bin" / "java")
    subprocess.run([*maven, "-q", "-B", "dependency:copy-dependencies"], cwd=home, check=True)
    return [java, "-cp", f"{home}/target/dependency/*"]


def build_images() -> None:
    """Build both images, and a Debian system with systemd that has SOS in /opt/sos."""
    image.build_images()
    runtime = "localhost/sos-runtime"
    image.build(image.BASE, f"--tag={runtime}", "--target=runtime")
    image.build(runtime, f"--tag={SYSTEMD_IMAGE}", f"--file={_TESTS / 'systemd.Dockerfile'}")
