"""Fixtures that return the configuration of `sos minio server` without starting a node."""

import os
from unittest import mock

import pytest
from click.testing import CliRunner

from sos.cli.commands import sos
from sos.node.startup.inheritance import from_plain, to_plain

ROOT = {"ROOT_USER": "minio", "ROOT_PASSWORD": "minio123"}


@pytest.fixture(autouse=True)
def no_inherited_settings(monkeypatch):
    for name in [name for name in os.environ if name.startswith(("SOS_", "MINIO_"))]:
        monkeypatch.delenv(name)


@pytest.fixture
def configure(tmp_path, monkeypatch):
    """Return the configuration with which `sos minio` would start a node."""
    started = []
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("sos.node.supervisor.serve", lambda config, _: started.append(config))

    def run(line="server data", **variables):
        environment = {f"MINIO_{name}": text for name, text in (ROOT | variables).items()}
        with mock.patch.dict(os.environ, environment):  # A start applies its environment file.
            result = CliRunner().invoke(sos, f"minio {line}", catch_exceptions=False)
        assert result.exit_code == 0, result.output
        return from_plain(to_plain(started.pop()))

    return run
