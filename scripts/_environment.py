"""Creates the scripts' virtual environment from a lock file, using only Python 3.15+.

All scripts share this module, so that any of them can be the first command on a fresh machine.
"""

import hashlib
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import NoReturn

ROOT = Path(__file__).resolve().parent.parent
# The scripts erase and rebuild this directory, so it must not be the user's own `.venv`.
VENV = ROOT / ".venv-scripts"
BIN = VENV / ("Scripts" if sys.platform == "win32" else "bin")
PYTHON = BIN / ("python.exe" if sys.platform == "win32" else "python")
LOCKS = {"run": ROOT / "requirements.lock", "dev": ROOT / "requirements-dev.lock"}


def say(text: str) -> None:
    """Print a line of progress, and flush it even if the output is not a terminal."""
    print(text, flush=True)


def fail(text: str) -> NoReturn:
    """Print an error message and exit with code 2."""
    print(f"error: {text}", file=sys.stderr, flush=True)
    raise SystemExit(2)


# An older Python must stop here, before a script imports modules that it cannot parse.
if sys.version_info < (3, 15):
    fail(f"SOS needs Python 3.15 or newer, this is {sys.version.split()[0]}")


def _stamp_for(kind: str) -> str:
    digest = hashlib.sha256(LOCKS[kind].read_bytes())
    # The settings of the checkers come last, and do not affect what is installed.
    digest.update((ROOT / "pyproject.toml").read_bytes().partition(b"[tool.ruff]")[0])
    digest.update(f"{sys.version_info[:2]}{VENV}".encode())
    return f"{kind} {digest.hexdigest()}"


def _is_current(kind: str) -> bool:
    stamp = VENV / "sos-environment"
    if not stamp.exists() or not PYTHON.exists():
        return False
    found = stamp.read_text().splitlines()
    # The development environment includes all runtime packages.
    return any(_stamp_for(wanted) in found for wanted in {kind, "dev"})


def _create_venv() -> None:
    # Use the base interpreter, because this script may run in the environment that is removed next.
    python = getattr(sys, "_base_executable", sys.executable)
    say(f"making an environment in {VENV}")
    shutil.rmtree(VENV, ignore_errors=True)
    made = subprocess.run([python, "-m", "venv", str(VENV)], capture_output=True, text=True)
    if made.returncode == 0:
        return
    shutil.rmtree(VENV, ignore_errors=True)
    if is_root_on_debian():
        # Debian ships the venv module as a separate package.
        say("python3-venv is missing: installing it")
        install_debian_packages(["python3-venv"])
        made = subprocess.run([python, "-m", "venv", str(VENV)], capture_output=True, text=True)
        if made.returncode == 0:
            return
    fail(
        "Python cannot create a virtual environment; install python3-venv and try again\n"
        + (made.stderr or made.stdout).strip()
    )


def is_root_on_debian() -> bool:
    """Whether this process can install Debian packages."""
    return sys.platform == "linux" and os.geteuid() == 0 and shutil.which("apt-get") is not None


def install_debian_packages(packages: list[str]) -> bool:
    """Install Debian packages and return whether that succeeded. Requires root."""
    environment = {**os.environ, "DEBIAN_FRONTEND": "noninteractive"}
    update = subprocess.run(["apt-get", "update", "-qq"], capture_output=True, env=environment)
    options = ["-y", "-qq", "--no-install-recommends", "--no-upgrade"]
    command = ["apt-get", "install", *options, *packages]
    install = subprocess.run(command, capture_output=True, env=environment)
    return update.returncode == 0 and install.returncode == 0


def unpack_debian_packages(packages: list[str], directory: Path) -> bool:
    """Extract Debian packages into ``directory``, and return whether that succeeded.

    Installing a package would start its service.
    """

    def succeeds(*command: str | Path) -> bool:
        return subprocess.run(command, cwd=directory, capture_output=True).returncode == 0

    if shutil.which("apt-get") is None:
        return False
    download = ("apt-get", "download", "-qq", *packages)
    if not succeeds(*download) and not (succeeds("apt-get", "update") and succeeds(*download)):
        return False
    for archive in list(directory.glob("*.deb")):
        if not succeeds("dpkg-deb", "--extract", archive, directory):
            return False
        archive.unlink()
    return True


def unpack_debian_program(program: str, *, package: str) -> bool:
    """Copy one program of a Debian package into the environment. Returns whether that succeeded."""
    with tempfile.TemporaryDirectory() as directory:
        if not unpack_debian_packages([package], Path(directory)):
            return False
        for found in Path(directory).glob(f"usr/*bin/{program}"):
            shutil.move(found, BIN / program)
    return (BIN / program).exists()


def install_debian_libraries(package: str) -> bool:
    """Install the shared libraries that ``package`` depends on, but not the package itself."""
    depends = subprocess.run(["apt-cache", "depends", package], capture_output=True, text=True)
    libraries = re.findall(r"^ +Depends: (lib\S+)$", depends.stdout, re.MULTILINE)
    return install_debian_packages(libraries)


def _pip(*arguments: str) -> None:
    command = [str(PYTHON), "-m", "pip", "--disable-pip-version-check", "-q", *arguments]
    done = subprocess.run(command, capture_output=True, text=True, errors="replace")
    if done.returncode != 0:
        fail(f"pip {arguments[0]} failed; is a package index reachable?\n{done.stderr.strip()}")


def _install_pip() -> None:
    """Install the locked version of pip. Debian 12's pip takes twice as long for the rest."""
    pin = re.search(r"^pip==.*\n(?: .*\n)+", LOCKS["dev"].read_text(), re.MULTILINE)
    assert pin is not None
    lock = VENV / "pip.lock"
    lock.write_text(pin[0])
    _pip("install", "--no-compile", "--require-hashes", "-r", str(lock))


def ensure_environment(kind: str) -> None:
    """Install SOS and the packages of the "run" or "dev" lock file into ``.venv-scripts``."""
    if _is_current(kind):
        return
    _create_venv()
    say(f"installing the packages of {LOCKS[kind].name} (half a minute)")
    _install_pip()
    # Compiling takes as long as installing, and most of these modules are never loaded.
    _pip("install", "--no-compile", "--require-hashes", "-r", str(LOCKS[kind]))
    say("installing sos")
    _pip("install", "--no-deps", "--no-build-isolation", "-e", str(ROOT))
    (VENV / "sos-environment").write_text(_stamp_for(kind) + "\n")


def run_inside(kind: str) -> None:
    """Create the environment if necessary, and re-execute the calling script inside it.

    ``execv`` keeps the process id, so signals still reach the script. Bytecode caching is turned
    on, because each node start takes more than twice the CPU time without it.
    """
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    sys.dont_write_bytecode = False
    try:
        ensure_environment(kind)
    except KeyboardInterrupt:
        say("stopped; run this again to start over")
        raise SystemExit(130) from None
    if Path(sys.prefix).resolve() != VENV.resolve():
        _execute([str(PYTHON), *sys.argv])
    signal.signal(signal.SIGTERM, _leave)


def _execute(command: list[str]) -> NoReturn:
    if sys.platform == "win32":
        # Its ``execv`` returns to the shell at once. The child gets Ctrl-C from the console.
        for number in (signal.SIGINT, signal.SIGBREAK):
            signal.signal(number, lambda *_: None)
        raise SystemExit(subprocess.call(command))
    os.execv(command[0], command)


def _leave(number: int, _frame: object) -> None:
    """Exit through ``SystemExit``, so that the script stops its nodes and removes its files."""
    raise SystemExit(128 + number)
