"""Runs `sos` in this process, as in a new shell whose streams may be terminals."""

import io
import json
import os
import pty
import shlex
import sys
from contextlib import ExitStack, suppress
from typing import NamedTuple

import pytest
from click.testing import CliRunner

from sos.base.errors import SosError
from sos.cli import commands
from sos.cli.commands import sos
from sos.net.address import Address


class Done(NamedTuple):
    code: int
    out: str
    err: str


def run(line, *, default_port, terminals=(), typed="", **variables):
    """``default_port`` replaces 9400. ``terminals`` may contain "stdin" and "stdout"."""
    streams = {"stdin": io.StringIO(typed), "stdout": io.StringIO(), "stderr": io.StringIO()}
    keyboard, device = pty.openpty()
    with ExitStack() as stack, pytest.MonkeyPatch.context() as patch:
        stack.callback(os.close, keyboard)
        for name in list(os.environ):
            if name.startswith(("SOS_", "AWS_", "MINIO_")):
                patch.delenv(name)
        for name, text in {"HOME": os.devnull, **variables}.items():
            patch.setenv(name, str(text))
        default = Address(host="127.0.0.1", port=default_port)
        patch.setattr("sos.cli.target.resolver.ADMIN_DEFAULT", default)
        patch.setattr(sys, "argv", ["sos", *shlex.split(line)])
        with ExitStack() as devices:
            devices.callback(os.close, device)
            for name, stream in streams.items():
                patch.setattr(sys, name, stream)
            for name in terminals:
                terminal = os.fdopen(os.dup(device), "r" if name == "stdin" else "w")
                patch.setattr(sys, name, devices.enter_context(terminal))
            os.write(keyboard, f"{typed}\x04".encode())  # An unexpected question reads the end.
            with pytest.raises(SystemExit) as ended:
                commands.run()
        with suppress(OSError):  # Linux reports the end of a terminal's output as EIO.
            while "stdout" in terminals and (shown := os.read(keyboard, 65536)):
                streams["stdout"].write(shown.decode())
    return Done(ended.value.code, streams["stdout"].getvalue(), streams["stderr"].getvalue())


def output(line, stdin=None):
    done = CliRunner().invoke(sos, shlex.split(line), input=stdin)
    assert done.exit_code == 0, (done.stderr, done.exception)
    return json.loads(done.stdout) if "--json" in line else done.stdout


def refusal(line, stdin=None):
    done = CliRunner().invoke(sos, shlex.split(line), input=stdin)
    assert isinstance(done.exception, SystemExit | SosError), (done.stdout, done.exception)
    return f"{done.stderr}{done.exception}"


def snapshot_names(line):
    return [row["name"] for row in output(f"{line} --json")["snapshots"]]
