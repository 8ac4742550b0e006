"""A Debian system that systemd-nspawn boots, without a network. Its changes stay in memory."""

import json
import os
import secrets
from contextlib import ExitStack, contextmanager
from pathlib import Path

from sos.host.process.running import child_pids, is_alive
from tests.deployed.sandbox import PODMAN, WAIT_S, installer, remove_control_groups, run, sandbox
from tests.support.cluster.nodes import REPOSITORY
from tests.support.cluster.objects import until

# systemd sees only a new control group, so this machine need not run systemd itself.
_BOOT = r"""
group=$(findmnt -nt cgroup2 -o TARGET | head -1)$(sed -n 's/^0:://p' /proc/self/cgroup)/$GROUP
mkdir "$group" /run/changes /run/work /run/root
echo 0 >"$group/cgroup.procs"
mount -t overlay -o "lowerdir=$IMAGE,upperdir=/run/changes,workdir=/run/work" none /run/root
cp -r "$DEPLOY" /run/root/deploy
exec unshare --cgroup sh -ec '
    mount -t tmpfs none /sys/fs/cgroup
    mount -t cgroup2 none /sys/fs/cgroup
    exec systemd-nspawn --quiet --directory=/run/root --register=no --keep-unit --private-network \
        --link-journal=no --resolv-conf=off --console=read-only --drop-capability=CAP_SYS_NICE \
        --boot'
"""
_PATH = "/opt/sos/bin:/usr/sbin:/usr/bin:/sbin:/bin"


class Host:
    def __init__(self, pid):
        self.pid = pid
        self.root = Path(f"/proc/{pid}/root")

    def shell(self, script, *, check=True):
        enter = ("nsenter", f"--target={self.pid}", "--mount", "--net", "--pid", "--uts", "--ipc")
        return run(*enter, "bash", "-ec", script, check=check, env={"PATH": _PATH})

    def wait_for(self, script):
        until(lambda: self.shell(script, check=False).returncode == 0, script, WAIT_S)

    def write_settings(self, name, **variables):
        (self.root / "etc/sos").mkdir(exist_ok=True)
        lines = (f"{variable}={value}\n" for variable, value in variables.items())
        (self.root / "etc/sos" / name).write_text("".join(lines))

    def state(self, unit):
        lines = self.shell(f"systemctl show {unit}").stdout.splitlines()
        return dict(line.split("=", 1) for line in lines)

    def journal(self):
        """Return the priority and the text of each line that SOS wrote."""
        lines = self.shell("journalctl --sync; journalctl --all -t sos -o json").stdout.splitlines()
        return [(int(entry["PRIORITY"]), entry["MESSAGE"]) for entry in map(json.loads, lines)]


def _find_systemd(nspawn):
    assert is_alive(nspawn), "systemd-nspawn has exited"
    names = {Path(f"/proc/{pid}/comm").read_text(): pid for pid in child_pids(nspawn)}
    return names.get("systemd\n")


@contextmanager
def booted_host(directory):
    """Yield a host that has SOS in /opt/sos, and a copy of deploy/ in its working directory."""
    group = f"sos-systemd-{secrets.token_hex(4)}"
    variables = {"PATH": os.environ["PATH"], "GROUP": group, "DEPLOY": str(REPOSITORY / "deploy")}
    with ExitStack() as stack:
        variables["IMAGE"] = run(*PODMAN, "image", "mount", installer.SYSTEMD_IMAGE).stdout.strip()
        stack.callback(run, *PODMAN, "image", "unmount", installer.SYSTEMD_IMAGE)
        stack.callback(remove_control_groups, group)
        nspawn = stack.enter_context(sandbox(_BOOT, directory, variables))
        host = Host(until(lambda: _find_systemd(nspawn), "systemd", WAIT_S))
        host.wait_for("systemctl is-active multi-user.target")
        yield host
