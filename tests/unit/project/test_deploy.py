"""The files in deploy/ use valid settings, and Prometheus accepts the alerts and queries."""

import json
import re
import shutil
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path

import pytest
import yaml

from sos.base.errors import EXIT_BUG, EXIT_DAMAGE, EXIT_REMOVED
from sos.cli.node_options import given_flags
from sos.cli.serve import serve
from sos.config.loader import load
from sos.config.model import Config
from sos.node.supervision.stop_deadline import STOP_S_MAX

REPOSITORY = Path(__file__).parents[3]
DEPLOY = REPOSITORY / "deploy"
_SEEDS = "n1=10.0.0.1:7000,n2=10.0.0.2:7000,n3=10.0.0.3:7000"
# `scripts/check.py` installs promtool beside the interpreter.
_PROMTOOL = shutil.which("promtool") or shutil.which("promtool", path=Path(sys.executable).parent)
_needs_promtool = pytest.mark.skipif(_PROMTOOL is None, reason="needs promtool")


def _served(command: Sequence[str], environment: Mapping[str, str]) -> Config:
    """Load the configuration as `sos serve` would. An unknown flag or variable raises an error."""
    assert command[0] == "serve"
    flags = dict(serve.make_context("serve", list(command[1:])).params)
    assert flags.pop("config_file") is None
    return load(given_flags(flags), environment=environment)


def test_service_uses_valid_settings_and_exit_codes() -> None:
    """A misspelled flag would otherwise show only when the service restarts."""
    unit = (DEPLOY / "sos.service").read_text()
    (command,) = re.findall(r"^ExecStart=\S+/sos (.+)$", unit, re.MULTILINE)
    environment = {
        "SOS_NAME": "n1",
        "SOS_SEEDS": _SEEDS,
        "SOS_S3": "10.0.0.1:9000",
        "SOS_ADMIN": "127.0.0.1:9400",
        "SOS_CLUSTER_KEY": "a secret of sixteen and more",
    }

    config = _served(command.split(), environment)

    assert set(re.findall(r"SOS_\w+", unit)) == set(environment)
    assert config.node.data == "/var/lib/" + re.findall(r"^StateDirectory=(.+)$", unit, re.M)[0]
    assert f"\nRestartPreventExitStatus={EXIT_BUG} {EXIT_DAMAGE} {EXIT_REMOVED}\n" in unit


@pytest.mark.parametrize(
    ("pattern", "setting", "hook_s"),
    [
        ("sos.service", "TimeoutStopSec=", 0),
        ("sos-drives.service", "TimeoutStopSec=", 0),
        ("compose*.yaml", "stop_grace_period: ", 0),
        ("kubernetes.yaml", "terminationGracePeriodSeconds: ", 5),
        ("helm/sos/templates/nodes.yaml", "terminationGracePeriodSeconds: ", 5),
    ],
)
def test_the_slowest_stop_ends_before_the_kill(pattern: str, setting: str, hook_s: int) -> None:
    texts = [path.read_text() for path in DEPLOY.glob(pattern)]
    allowed_s = min(int(re.findall(rf"{setting}(\d+)", text)[0]) for text in texts)
    assert allowed_s > hook_s + STOP_S_MAX


@pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="needs systemd-analyze")
@pytest.mark.parametrize("name", ["sos.service", "sos-drives.service", "sos-backup.service"])
def test_systemd_understands_the_service(tmp_path: Path, name: str) -> None:
    """systemd only logs an unknown directive and then ignores it."""
    unit = tmp_path / name
    text = (DEPLOY / name).read_text()
    unit.write_text(text.replace("ExecStart=/opt/sos/bin/sos", f"ExecStart={sys.executable}"))

    done = subprocess.run(
        ["systemd-analyze", "verify", unit], capture_output=True, text=True, timeout=60
    )

    assert [line for line in done.stderr.splitlines() if name in line] == []
    assert done.returncode == 0


def test_backup_service_requires_the_mount_of_its_destination() -> None:
    """ReadWritePaths makes the directory a mount point, so the command cannot tell by itself."""
    text = (DEPLOY / "sos-backup.service").read_text()
    (destination,) = re.findall(r"^Environment=BACKUP_DEST=(\S+)", text, re.M)
    assert f"\nRequiresMountsFor={destination}\n" in text.partition("[Service]")[0]


def test_service_for_drives_has_the_same_sandbox_and_depends_on_no_drive() -> None:
    node, drives = (
        set(re.findall(r"^\w+=.*", (DEPLOY / name).read_text(), re.M))
        for name in ("sos.service", "sos-drives.service")
    )

    differing = {line.partition("=")[0] for line in node ^ drives}

    assert differing == {
        *("Description", "After", "StartLimitIntervalSec", "StartLimitBurst"),
        *("Environment", "ExecStart", "StateDirectory", "StateDirectoryMode"),
    }
    assert {line for line in drives if re.search("mnt|mount", line, re.I)} == {
        "Environment=DRIVES=/mnt/d{1...4}",
        "ReadWritePaths=-/mnt -/srv",
    }


def test_service_can_write_to_the_blob_disks_of_the_manual() -> None:
    (listed,) = re.findall(r"^ReadWritePaths=(.+)$", (DEPLOY / "sos.service").read_text(), re.M)
    writable = tuple(f"{path.lstrip('-')}/" for path in listed.split())
    manual = "".join(page.read_text() for page in REPOSITORY.glob("docs/operating/*.md"))

    disks = re.findall(r"--blob-dir (/\S+)", manual)

    assert disks
    assert [disk for disk in disks if not disk.startswith(writable)] == []


def test_containers_use_valid_settings() -> None:
    """The three nodes list each other, and each has its own name, volume and port."""
    compose = (DEPLOY / "compose.yaml").read_text()
    (command,) = re.findall(
        r"^CMD (\[.+\])$", (REPOSITORY / "Dockerfile").read_text(), re.MULTILINE
    )
    shared = dict(re.findall(r"^    (SOS_\w+): (.+)$", compose, re.MULTILINE))
    assert shared["SOS_CLUSTER_KEY"].startswith("${SOS_CLUSTER_KEY:?")
    assert shared["SOS_ROOT_SECRET_KEY"] == "${SOS_ROOT_SECRET_KEY:-}"
    shared |= {
        "SOS_CLUSTER_KEY": "a secret of sixteen and more",
        "SOS_ROOT_ACCESS_KEY": "",
        "SOS_ROOT_SECRET_KEY": "",
        "SOS_BUCKETS": "",
    }
    services = re.findall(r"environment: \{<<: \*environment, (SOS_\w+): (\w+)\}", compose)

    configs = [_served(json.loads(command), {**shared, key: name}) for key, name in services]

    assert [config.node.name for config in configs] == ["n1", "n2", "n3"]
    for config in configs:
        assert [seed.name for seed in config.node.seeds] == ["n1", "n2", "n3"]
        assert f'volumes: ["{config.node.name}:{config.node.data}"]' in compose
        assert f':{config.s3.listen.port}"]' in compose
        assert f"http://{config.admin.listen}/readyz" in compose


def _promtool(*arguments: str | Path) -> None:
    assert _PROMTOOL is not None
    done = subprocess.run([_PROMTOOL, *arguments], capture_output=True, text=True, timeout=110)
    assert done.returncode == 0, done.stdout + done.stderr


@_needs_promtool
def test_each_alert_fires_and_none_for_a_healthy_cluster() -> None:
    """The series are synthetic. test_monitoring.py checks that real nodes export these names."""
    rules, cases = DEPLOY / "alerts.yml", DEPLOY / "alerts.test.yml"

    _promtool("test", "rules", cases)

    alerts = set(re.findall(r"alert: (\w+)", rules.read_text()))
    assert alerts <= set(re.findall(r"\bSos\w+", cases.read_text()))


@_needs_promtool
def test_prometheus_understands_every_query_of_the_dashboard(tmp_path: Path) -> None:
    """Grafana shows an invalid query only as a small mark on an empty panel."""
    panels = json.loads((DEPLOY / "grafana.json").read_text())["panels"]
    queries = [target["expr"] for panel in panels for target in panel["targets"]]
    rules = [
        {"record": f"query_{number}", "expr": query.replace("$__rate_interval", "1m")}
        for number, query in enumerate(queries)
    ]
    file = tmp_path / "rules.yml"  # JSON is YAML
    file.write_text(json.dumps({"groups": [{"name": "dashboard", "rules": rules}]}))

    _promtool("check", "rules", file)


def test_paths_below_docs_give_the_same_files() -> None:
    """The Dockerfile is a copy, because a builder may not follow a link out of its directory."""
    aliases = {path.name: path.read_text() for path in (REPOSITORY / "docs/deploy").iterdir()}
    compose = yaml.safe_load((DEPLOY / "compose.yaml").read_text())

    assert aliases.pop("Dockerfile") == (REPOSITORY / "Dockerfile").read_text()
    assert yaml.safe_load(aliases.pop("compose.yaml")) == {
        "services": {
            name: {"extends": {"file": "../../deploy/compose.yaml", "service": name}}
            for name in compose["services"]
        },
        "volumes": compose["volumes"],
    }
    assert aliases == {name: (DEPLOY / name).read_text() for name in aliases}
