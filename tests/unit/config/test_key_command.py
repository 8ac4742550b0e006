"""--master-key-command with real programs: failures, limits, secrecy, and what is left running."""

import asyncio
import base64
import os
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from sos.base.errors import ConfigProblems
from sos.config import key_command
from sos.config.key_command import new_key_memory
from sos.config.loader import load
from sos.config.master_key import MasterKeys
from sos.config.rendering import describe
from tests.support.cluster.master_keys import NEW_ID, NEW_KEY, OLD_ID, KeyProgram
from tests.support.cluster.nodes import MASTER_KEY
from tests.support.cluster.objects import until

TOKEN = "hvs.a-secret-token"


@pytest.fixture
def program(tmp_path):
    return KeyProgram(tmp_path / "key program", MASTER_KEY)


def configured(tmp_path, command, **environment):
    flags = {"data": str(tmp_path / "data"), "master-key-command": command}
    return load(flags, environment=environment)


def refusal(tmp_path, command, **environment):
    with pytest.raises(ConfigProblems) as raised:
        configured(tmp_path, command, **environment)
    (problem,) = raised.value.problems
    assert TOKEN not in problem
    assert MASTER_KEY[:20] not in problem
    return problem


def is_running(pid_file):
    try:
        return Path(f"/proc/{pid_file.read_text().strip()}/stat").read_text().split()[2] != "Z"
    except FileNotFoundError, ProcessLookupError:
        return False


def test_output_in_the_form_of_minios_variable_names_the_key(tmp_path, program):
    old, new = (base64.b64encode(bytes.fromhex(key)).decode() for key in (MASTER_KEY, NEW_KEY))
    program.write(f"echo first:{old}; echo my-key:{new}")
    config = configured(tmp_path, program.command)
    assert MasterKeys.of(config.secrets).key_ids() == (OLD_ID, NEW_ID)
    assert config.s3.kms_key_names == ("first", "my-key")


@pytest.mark.parametrize(
    "form",
    [
        "MINIO_KMS_SECRET_KEY={}",
        "KMS_KEY={}",
        'export SOS_MASTER_KEY = "{}"  # since: May',
        "# production: 1\r\n\r\n'{}',\r\n#old:" + "A" * 43 + "=",
    ],
)
def test_named_form_ignores_what_the_hex_form_ignores(tmp_path, program, form):
    named = f"app-key:{base64.b64encode(bytes.fromhex(MASTER_KEY)).decode()}"
    (tmp_path / "output").write_text(form.format(named), encoding="utf-8-sig")
    program.write(f"cat {tmp_path}/output")
    config = configured(tmp_path, program.command)
    assert (config.secrets.master_key, config.s3.kms_key_names) == (MASTER_KEY, ("app-key",))


def test_flag_variable_and_file_share_one_run(tmp_path, program):
    command = f"{program.command} {TOKEN}"
    file = tmp_path / "sos.toml"
    file.write_text(f'[secrets]\nmaster_key_command = "{command}"\n')
    data = {"data": str(tmp_path / "data")}
    for config in (
        configured(tmp_path, command),
        load(data, environment={"SOS_MASTER_KEY_COMMAND": command}),
        load(data, file=str(file), environment={}),
    ):
        assert MasterKeys.of(config.secrets).key_ids() == (OLD_ID,)
        for secret in (TOKEN, MASTER_KEY):
            assert secret not in describe(config) + repr(config)
    assert program.runs() == 1


def test_other_source_is_refused_before_the_command_runs(tmp_path, program):
    for name in ("SOS_MASTER_KEY", "SOS_MASTER_KEY_FILE"):
        assert "give one of them" in refusal(tmp_path, program.command, **{name: MASTER_KEY})
    assert program.runs() == 0


@pytest.mark.parametrize(
    ("script", "cause"),
    [
        (f'echo {MASTER_KEY}; echo "$1" {MASTER_KEY} >&2; exit 3', "exited with 3"),
        (f"echo {MASTER_KEY}; kill -9 $$", "died of signal 9"),
        ("true", "there is no key"),
        (f'echo "$1"; echo {MASTER_KEY}', "line 1: expected 64 hex digits"),
        (f"echo main:{TOKEN}", "expected NAME:KEY"),
        (r"printf 'ab\377'", "invalid output"),
        (f"yes {MASTER_KEY}", "printed more than 65536 bytes"),
        ("read answer </dev/tty || exit 4", "exited with"),
    ],
)
def test_failure_names_the_program_and_shows_no_output(tmp_path, program, capfd, script, cause):
    program.write(script)
    problem = refusal(tmp_path, f"{program.command} {TOKEN}")
    assert problem.startswith(f"--master-key-command {program.path}: ")
    assert cause in problem
    assert capfd.readouterr() == ("", "")


@pytest.mark.parametrize(
    ("command", "cause"),
    [
        (f"no-such-program {TOKEN}", "no-such-program: cannot be run: No such file"),
        (f"'no-such-program {TOKEN}'", "no-such-program: cannot be run"),
        (f"/dev/null {TOKEN}", "/dev/null: cannot be run: Permission denied"),
        (f"VAULT_TOKEN={TOKEN} false", "without a shell"),
        (f"echo {TOKEN} | cat", "without a shell"),
        (f"echo {TOKEN} 2>/dev/null", "without a shell"),
        (f"echo '{TOKEN}", "no closing quotation"),
        (f"'' {TOKEN}", "expected a program"),
        (f"echo {TOKEN}\0", "expected a program"),
        (MASTER_KEY, "expected a program"),
    ],
)
def test_mistyped_command_is_refused_without_its_arguments(tmp_path, command, cause):
    assert cause in refusal(tmp_path, command)


def test_toml_list_is_refused(tmp_path):
    (tmp_path / "sos.toml").write_text(f'[secrets]\nmaster_key_command = ["echo", "{TOKEN}"]\n')
    with pytest.raises(ConfigProblems, match="as one string") as raised:
        load({"data": str(tmp_path / "data")}, file=str(tmp_path / "sos.toml"), environment={})
    assert TOKEN not in str(raised.value)


def test_program_inherits_no_input_descriptor_or_secret(tmp_path, program, monkeypatch):
    seen = tmp_path / "seen"
    program.write(f'(echo "$1"; env; ls -l /proc/$$/fd) >{seen}; echo {MASTER_KEY}')
    for name in ("SOS_ROOT_SECRET_KEY", "MINIO_ROOT_PASSWORD", "NOTIFY_SOCKET"):
        monkeypatch.setenv(name, "hidden-value")
    monkeypatch.setenv("VAULT_TOKEN", TOKEN)
    with (tmp_path / "hidden-file").open("w") as file:
        os.set_inheritable(file.fileno(), True)
        configured(tmp_path, f"{program.command} $HOME*")
    assert seen.read_text().startswith("$HOME*\n")
    assert f"VAULT_TOKEN={TOKEN}" in seen.read_text()
    assert " 0 -> /dev/null" in seen.read_text()
    assert "hidden-" not in seen.read_text()


def test_time_limit_ends_the_program_and_its_children(tmp_path, program, monkeypatch):
    monkeypatch.setattr(key_command, "COMMAND_S_MAX", 1.0)
    program.write(f"echo {MASTER_KEY}; sleep 60 & echo $! >{tmp_path}/pid; wait")
    assert "did not finish within 1 s" in refusal(tmp_path, program.command)
    until(lambda: not is_running(tmp_path / "pid"), "the child ends", 10)


def test_child_that_keeps_the_output_open_delays_nothing_and_is_ended(tmp_path, program):
    program.write(f"sleep 60 & echo $! >{tmp_path}/pid; echo {MASTER_KEY}")
    assert configured(tmp_path, program.command).secrets.master_key == MASTER_KEY
    until(lambda: not is_running(tmp_path / "pid"), "the child ends", 10)


def test_program_ends_when_sos_is_killed(tmp_path, program):
    pid = tmp_path / "pid"
    program.write(f"sleep 60 & sleep 0.5; echo $! >{pid}.new; mv {pid}.new {pid}; wait")
    check = f"-m sos config check {tmp_path}/data --master-key-command"
    with subprocess.Popen([sys.executable, *shlex.split(check), program.command]) as process:
        until(pid.exists, "the program runs", 60)
        assert is_running(pid)
        process.kill()
    until(lambda: not is_running(pid), "the child ends", 10)


def test_other_process_gets_the_keys_of_a_run_and_keeps_them_after_a_failure(program):
    memory = new_key_memory()
    core = MasterKeys(MASTER_KEY, command=program.command, memory=memory)
    program.prints(MASTER_KEY, NEW_KEY)
    assert asyncio.run(core.run_command([OLD_ID])) == ""
    program.prints(NEW_KEY)
    assert f"did not print master key {OLD_ID}" in asyncio.run(core.run_command([OLD_ID]))
    program.write("exit 2")
    assert "exited with 2" in asyncio.run(core.run_command([OLD_ID]))

    gateway = MasterKeys(MASTER_KEY, command=program.command, memory=memory)
    assert gateway.key_ids() == core.key_ids() == (OLD_ID, NEW_ID)
    assert not gateway.can_use("unknown")
    assert program.runs() == 3
