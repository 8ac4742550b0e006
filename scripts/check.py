"""Runs the checks of SOS.

    python3 scripts/check.py               lint, types and a sample of every test layer
    python3 scripts/check.py --full        that, and all other tests but the long ones, as CI does
    python3 scripts/check.py --long        only the long tests, before a release
    python3 scripts/check.py unit sim      only these parts; --full works here too
    python3 scripts/check.py --list        the parts and their purposes

The script needs Python 3.11+ and a package index. It creates `.venv-scripts` from
`requirements-dev.lock`. As root on Debian it also installs the tools that inject faults, and
Chromium. With --full, the compat part installs nginx, HAProxy and real S3 clients (below
`.clients/`, with pip, npm and micromamba). A test whose program or privilege is missing is skipped
and named. The lint part needs npm, and fails if npm is missing and cannot be installed.
"""

from __future__ import annotations

import argparse
import os
import shutil
import signal
import sys
import time

from _check_parts import PARTS
from _check_runner import run
from _environment import (
    PYTHON,
    fail,
    install_debian_libraries,
    install_debian_packages,
    is_root_on_debian,
    run_inside,
    say,
    unpack_debian_program,
)
from _host import StealTime
from clients import install_for_checks

# The programs that inject network, disk and system call faults, and their Debian packages.
FAULT_TOOLS = {
    "ip": "iproute2",
    "iptables-legacy": "iptables",
    "mkfs.ext4": "e2fsprogs",
    "nft": "nftables",
    "strace": "strace",
}
# The programs that run the manual's examples and the completion scripts.
SHELL_TOOLS = {"curl": "curl", "fish": "fish", "zsh": "zsh"}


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


def _install_proxies() -> None:
    """Unpack the programs of the proxy tests. Installing them would start services."""
    packages = {"nginx": "nginx", "haproxy": "haproxy", "tinyproxy": "tinyproxy-bin"}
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


def _parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("parts", nargs="*", metavar="PART", help="the parts to run (default: all)")
    extent = parser.add_mutually_exclusive_group()
    extent.add_argument("--full", action="store_true", help="run every test but the long ones")
    extent.add_argument("--long", action="store_true", help="run only the long tests")
    parser.add_argument("--list", action="store_true", help="list the parts and exit")
    arguments = parser.parse_args()
    names = [part.name for part in PARTS]
    if unknown := [name for name in arguments.parts if name not in names]:
        parser.error(f"no such part: {', '.join(unknown)}; the parts are: {', '.join(names)}")
    return arguments


def main() -> int:
    arguments = _parse_arguments()
    if arguments.list:
        for part in PARTS:
            say(f"{part.name:12} {part.purpose}")
        return 0
    run_inside("dev")
    chosen = [part for part in PARTS if not arguments.parts or part.name in arguments.parts]
    _install_tools(FAULT_TOOLS)
    _install_promtool()
    lacks_browser = any(part.name == "console" for part in chosen) and not _install_chromium()
    if lacks_browser:
        if os.environ.get("SOS_BROWSER_REQUIRE") == "1":
            fail("Chromium could not be installed, and SOS_BROWSER_REQUIRE=1 forbids skipping")
        chosen = [part for part in chosen if part.name != "console"]
    commands = [(part, command) for part in chosen for command in part.sample]
    if arguments.full:
        commands += [(part, command) for part in chosen for command in part.rest]
    elif arguments.long:
        commands = [(part, command) for part in chosen for command in part.long]
        if not commands:
            fail("these parts have no long tests")
    is_sample = not (arguments.full or arguments.long)
    if not is_sample:
        if any(part.name == "compat" for part in chosen):
            _install_proxies()
            _install_tools(SHELL_TOOLS)
            install_for_checks()
        elif any(part.name == "console" for part in chosen):
            install_for_checks(("oidc",))
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the commands are killed
    start, steal = time.monotonic(), StealTime()
    try:
        outcomes = run(commands)
    except KeyboardInterrupt:
        say("stopped")
        return 130
    say("--- summary of the sample; --full runs more" if is_sample else "--- summary")
    for name, outcome in outcomes.items():
        say(f"{'passed' if outcome.passed else 'FAILED'}  {name:12} {outcome.seconds:6.1f} s")
        for failure in outcome.failures:
            say(f"        {failure[:300]}")
    if lacks_browser:
        say("SKIPPED console      install Chromium, or name it in SOS_TEST_CHROMIUM")
    used = os.times()
    say(f"        elapsed      {time.monotonic() - start:6.1f} s")
    say(
        f"        CPU time     {used.children_user + used.children_system:6.1f} s; "
        f"steal time {steal.share():.0%}"
    )
    return 0 if all(outcome.passed for outcome in outcomes.values()) else 1


if __name__ == "__main__":
    sys.exit(main())
