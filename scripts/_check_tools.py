"""Installs the programs that the tests of `check.py` run, where the machine allows it."""

import os
import shutil

from _deployed import TOOLS as DEPLOYED_TOOLS
from _environment import (
    PYTHON,
    ROOT,
    fail,
    install_debian_libraries,
    install_debian_packages,
    is_root_on_debian,
    say,
    unpack_debian_program,
)
from clients import APPLICATION_GROUPS, BROKER_GROUPS, install_for_checks
from image import PROGRAMS as IMAGE_PROGRAMS

from tests.support.check.selection import Selection

# The programs that inject network, disk, clock and system call faults, and their Debian packages.
FAULT_TOOLS = {
    "faketime": "faketime",
    "ip": "iproute2",
    "iptables-legacy": "iptables",
    "mergerfs": "mergerfs",
    "mkfs.btrfs": "btrfs-progs",
    "mkfs.ext4": "e2fsprogs",
    "mkfs.xfs": "xfsprogs",
    "nft": "nftables",
    "strace": "strace",
}
# The programs that run the manual's examples and the completion scripts.
SHELL_TOOLS = {"curl": "curl", "fish": "fish", "zsh": "zsh"}
PROXIES = {"nginx": "nginx", "haproxy": "haproxy", "tinyproxy": "tinyproxy-bin"}
APPLICATIONS = {"docker-registry": "docker-registry", "pgbackrest": "pgbackrest"}
IMAGE_TEST = "tests/integration/admin/test_image.py"
MINIO_JAVA_TEST = "tests/compat/test_minio_java.py"
RECIPES_TEST = "tests/compat/test_recipes.py"
KEY_SERVICES_TEST = "tests/compat/test_key_services.py"
PDF_TEST = "tests/console/test_pdf_preview.py"
LDAP_TEST = "tests/applications/test_ldap.py"


def _install_tools(tools: dict[str, str]) -> None:
    lacking = sorted({package for tool, package in tools.items() if not shutil.which(tool)})
    if not lacking:
        return
    if is_root_on_debian():
        say(f"installing programs that the tests need: {', '.join(lacking)}")
        if install_debian_packages(lacking):
            return
    say(f"missing here: {', '.join(lacking)}; tests that need them will be skipped")


def _install_promtool() -> None:
    """promtool tests the alert rules and the dashboard. Debian 12 ships it with the server."""
    if shutil.which("promtool") or PYTHON.with_name("promtool").exists():
        return
    if is_root_on_debian():
        say("unpacking promtool into the environment")
        packages = ("prometheus", "promtool")
        if any(unpack_debian_program("promtool", package=package) for package in packages):
            return
    say("missing here: promtool; tests that need it will be skipped")


def _unpack_servers(packages: dict[str, str]) -> None:
    """Unpack each program from its Debian package. Installing that would start a service."""
    for program, package in packages.items():
        if shutil.which(program) or PYTHON.with_name(program).exists():
            continue
        if is_root_on_debian():
            say(f"unpacking {program} into the environment")
            if unpack_debian_program(program, package=package):
                if install_debian_libraries(package):
                    continue
                PYTHON.with_name(program).unlink()
        say(f"missing here: {program}; tests that need it will be skipped")


def _install_chromium() -> bool:
    """Install Debian's Chromium for the console tests, and return whether a browser is present."""
    names = (os.environ.get("SOS_TEST_CHROMIUM") or "chromium", "chromium-browser")
    if any(map(shutil.which, names)):
        return True
    if not is_root_on_debian():
        return False
    say("installing Chromium for the console tests")
    return install_debian_packages(["chromium", "fonts-liberation"])


def _needs_brokers(selection: Selection) -> bool:
    return "from tests.support.brokers" in (ROOT / selection.file).read_text()


def install_for(selections: list[Selection], *, with_clients: bool) -> None:
    """Install what these tests need. The quick check needs no real clients."""
    layers = {selection.layer for selection in selections}
    if any(selection.file == IMAGE_TEST for selection in selections):
        _install_tools({program: program for program in IMAGE_PROGRAMS})
    if "deployed" in layers:
        _install_tools(DEPLOYED_TOOLS)
    if layers:
        _install_tools(FAULT_TOOLS)
        _install_promtool()
    if "console" in layers and not _install_chromium():
        if os.environ.get("SOS_BROWSER_REQUIRE") == "1":
            fail("Chromium could not be installed, and SOS_BROWSER_REQUIRE=1 forbids skipping")
        say("missing here: Chromium; install it, or name it in SOS_TEST_CHROMIUM")
    if any(selection.file == PDF_TEST for selection in selections):
        _install_tools({"Xvfb": "xvfb"})
    if with_clients and "compat" in layers:
        _unpack_servers(PROXIES)
        _install_tools(SHELL_TOOLS)
    if with_clients and layers & {"compat", "console", "integration"}:
        install_for_checks()
    if with_clients and any(selection.file == RECIPES_TEST for selection in selections):
        install_for_checks(("opentofu", "delta"))
    if with_clients and any(map(_needs_brokers, selections)):
        install_for_checks(BROKER_GROUPS)
    if with_clients and any(selection.file == KEY_SERVICES_TEST for selection in selections):
        install_for_checks(("vault",))
        _install_tools({"systemd-creds": "systemd"})
    if any(selection.file == LDAP_TEST for selection in selections) and is_root_on_debian():
        install_for_checks(("slapd", "keycloak", "jdk"))
        install_debian_libraries("slapd")
    if with_clients and any(selection.file == MINIO_JAVA_TEST for selection in selections):
        install_for_checks(("minio-java",))
    if "applications" in layers:
        _install_tools({"curl": "curl"})
        _unpack_servers(APPLICATIONS)
        install_for_checks(("conda", *APPLICATION_GROUPS))
