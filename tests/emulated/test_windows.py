"""The wheel on Windows' Python, under Wine. Every path has a space and an accent."""

import os
import re
import shutil
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from copy import replace
from itertools import count
from pathlib import Path

import pytest
from botocore.exceptions import BotoCoreError

from sos.base.errors import EXIT_DAMAGE
from sos.cli.commands import sos
from sos.client import Client, ConditionFailed, IfAbsent, Move, Put
from tests.support.cluster.nodes import MASTER_KEY, REPOSITORY, free_demo_ports, free_ports
from tests.support.cluster.objects import until
from tests.support.cluster.operator import error_code
from tests.support.console_client import ConsoleClient
from tests.support.manual import read_blocks
from tests.support.platforms.installation import (
    FOLDER,
    OBJECTS,
    WAIT_S,
    Installation,
    address_flags,
    copy_checkout,
    emulate,
    emulated,
)

pytestmark = [pytest.mark.long, pytest.mark.timeout(3600)]

# Test files that import nothing from `tests`, and so can run inside Wine.
SELF_CONTAINED = [
    REPOSITORY / "tests/unit/host/test_runtime.py",
    REPOSITORY / "tests/unit/host/test_file_calls.py",
]
PASSED = "every step passed"
MORE_TESTS = """
def test_node_was_emptied(sos_s3):
    assert sos_s3.list_buckets()["Buckets"] == []

def test_cluster(sos_cluster):
    pass
"""
WAITING_TEST = """
import os, time

def test_waits(sos_s3):
    sos_s3.create_bucket(Bucket="left")
    print("process", os.getpid(), "uses", sos_s3.meta.endpoint_url, flush=True)
    time.sleep(3600)
"""


@pytest.fixture(scope="module")
def wine(tmp_path_factory):
    """Windows' Python, without SOS."""
    home = tmp_path_factory.mktemp("windows") / FOLDER
    home.mkdir()
    with emulated("windows") as system:
        yield Installation(system, system.python, (), home)


@pytest.fixture(scope="module")
def windows(wine, backported_wheel):
    """A virtual environment, in which Windows' pip has resolved the wheel's dependencies."""
    venv = wine.directory / "venv"
    python = venv / "Scripts" / "python.exe"
    wine.run(wine.python, "-m", "venv", "--without-pip", venv)
    pip = (wine.python, "-m", "pip", "--python", python, "--quiet")
    wine.run(*pip, "install", f"{wine.system.path(backported_wheel)}[testing]", "pytest")
    return replace(wine, python=python, program=(python.with_name("sos.exe"),))


@pytest.fixture(scope="module")
def node(windows):
    with windows.serving(windows.directory / "shared node") as node:
        yield node


@pytest.fixture
def s3(node):
    with closing(node.client()) as s3:
        yield s3


@pytest.fixture
def temporary_files(wine):
    """A function that returns the temporary files that SOS has made during the test."""
    directory = Path(wine.system.environment["TMPDIR"])
    earlier = set(directory.glob("sos-*"))
    return lambda: set(directory.glob("sos-*")) - earlier


@pytest.fixture
def interpreters(wine):
    """A function that returns the running Python processes that were started during the test.

    A port does not show whether a killed node has ended: if a process is killed as it enters or
    leaves ``select``, Wine 8 keeps its sockets open.
    """
    prefix = os.fsencode(f"WINEPREFIX={wine.system.environment['WINEPREFIX']}")

    def running():
        for process in Path("/proc").glob("[0-9]*"):
            with suppress(OSError):
                is_python = b"python.exe" in (process / "cmdline").read_bytes()
                if is_python and prefix in (process / "environ").read_bytes().split(b"\0"):
                    yield process.name

    earlier = set(running())
    return lambda: set(running()) - earlier


def pytest_in(windows, folder):
    """Return the command for the tests in ``folder``. pytest then ignores the folder's parents."""
    (folder / "pytest.ini").touch()
    return windows.python, "-m", "pytest"


def is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def test_pytest_example_of_the_readme_passes(windows, folder, temporary_files):
    [example] = [block.code for block in read_blocks("README.md") if "(sos_s3)" in block.code]
    (folder / "test_example.py").write_text(example + MORE_TESTS)
    output = windows.run(*pytest_in(windows, folder), "-rs", "-Werror", folder)
    assert "platform win32" in output
    assert "2 passed, 1 skipped" in output
    assert "Linux" in output
    assert not temporary_files()


@pytest.mark.parametrize("file", SELF_CONTAINED, ids=lambda file: file.stem)
def test_self_contained_tests_pass(windows, folder, file):
    shutil.copy(file, folder)
    windows.run(*pytest_in(windows, folder), "-q", folder / file.name)


def test_killed_pytest_leaves_no_node_and_no_files(windows, folder, temporary_files, interpreters):
    (folder / "test_waiting.py").write_text(WAITING_TEST)
    with windows.started(*pytest_in(windows, folder), "-s", folder) as job:
        pid, port = job.wait_for_output(r"process (\d+) uses http://.*:(\d+)").groups()
        assert is_listening(int(port))
        assert temporary_files()
        assert interpreters()
        windows.run("taskkill", "/f", "/pid", pid)
        until(lambda: not interpreters(), "the node has ended", 60)
        until(lambda: not temporary_files(), "the node's files are removed", 60)


def test_restart_after_ctrl_c_keeps_the_objects(windows, folder):
    with windows.serving(folder) as node:
        node.fill("kept")
    assert not is_listening(node.s3_port)
    windows.sos("verify", folder)
    with windows.serving(folder) as node:
        assert node.read("kept") == OBJECTS


def test_kill_under_load_loses_no_acknowledged_write(windows, folder):
    acknowledged = {}

    def write(size):
        with suppress(BotoCoreError):
            for number in count():
                key, body = f"{size}-{number}", OBJECTS["large"][number : number + size]
                s3.put_object(Bucket="load", Key=key, Body=body)
                acknowledged[key] = body

    with ThreadPoolExecutor(4) as pool, windows.serving(folder) as node:
        s3 = node.client()
        s3.create_bucket(Bucket="load")
        writers = [pool.submit(write, size) for size in (100, 16_000, 70_000, 1_200_000)]
        until(lambda: len(acknowledged) > 100 or all(w.done() for w in writers), "writes", WAIT_S)
        assert not [writer.result() for writer in writers if writer.done()]
        node.job.kill()
    with windows.serving(folder) as node:
        stored = node.read("load")
    assert not [key for key, body in acknowledged.items() if stored.get(key) != body]


def test_second_start_is_refused(windows, node):
    node.fill("first")
    (port,) = free_ports(1, in_a_row=4)
    refusal = windows.sos("serve", node.data, *address_flags(port), code=2)
    assert "is in use by another process" in refusal
    assert node.read("first") == OBJECTS


def test_drives_need_linux(windows, folder):
    (port,) = free_ports(1, in_a_row=4)
    drives = [folder / name for name in ("a", "b", "c")]
    [line] = windows.sos("serve", *drives, *address_flags(port), code=2).splitlines()
    assert "Linux" in line
    assert not list(folder.iterdir())


def test_console_serves_its_files_and_objects(node):
    console = ConsoleClient(node)
    page = console.request("GET", "/console/").body.decode()
    types = {"js": "text/javascript", "css": "text/css", "svg": "image/svg+xml"}
    files = dict(re.findall(r'(?:src|href)="([\w/]+\.(\w+))"', page))
    assert set(files.values()) == set(types)
    for name, suffix in files.items():
        reply = console.request("GET", f"/console/{name}")
        assert (reply.status, reply.headers.get_content_type()) == (200, types[suffix])
    assert console.s3("GET").status == 401
    console.sign_in(**node.root_key)
    assert console.s3("PUT", "console").status == 200
    for key, body in OBJECTS.items():
        assert console.s3("PUT", "console", key, body=body).status == 200
        assert console.s3("GET", "console", key).body == body
    assert console.admin("GET", "/status").json["ready"]


def test_user_has_only_the_given_access(windows, node):
    node.fill("photos")
    access = ("--bucket", "photos", "--access", "read")
    key = windows.sos_json("user", "create", "app", *access, "--data", node.data)
    assert node.read("photos", key) == OBJECTS
    with closing(node.client(key)) as s3:
        assert error_code(s3.delete_object, Bucket="photos", Key="large") == "AccessDenied"


def test_rollback_returns_to_the_snapshot(windows, node, s3):
    node.fill("www")
    windows.sos("snapshot", "create", "www", "launch", "--data", node.data)
    for key in OBJECTS:
        s3.delete_object(Bucket="www", Key=key)
    changes = windows.sos("snapshot", "diff", "www", "launch", "--data", node.data)
    assert changes.count("deleted") == len(OBJECTS)
    windows.sos("snapshot", "rollback", "www", "launch", "--yes", "--data", node.data)
    assert node.read("www") == OBJECTS


def test_transaction_publishes_a_multipart_upload(node, s3, folder):
    body = OBJECTS["large"] * 4
    (folder / "rows").write_bytes(body)
    s3.create_bucket(Bucket="lake")
    s3.upload_file(folder / "rows", "lake", "staged")
    is_new = [IfAbsent("manifest")]
    publish = [Move("rows", source="staged"), Put("manifest", "first")]
    Client(s3).transaction("lake", publish, conditions=is_new)
    with pytest.raises(ConditionFailed):
        Client(s3).transaction("lake", [Put("manifest", "second")], conditions=is_new)
    assert node.read("lake") == {"rows": body, "manifest": b"first"}


def test_https_and_encryption_at_rest(windows, folder):
    data, key_file = folder / "data", folder / "master key"
    key_file.write_text(MASTER_KEY + "\r\n")

    def is_stored_in_clear():
        files = filter(lambda path: path.is_file(), (data / "blobs").rglob("*"))
        return any(OBJECTS["large"][:64] in file.read_bytes() for file in files)

    with windows.serving(data, "--https=true", "--master-key-file", key_file) as node:
        node.fill("secret", ServerSideEncryption="AES256")
        assert node.read("secret") == OBJECTS
        assert not is_stored_in_clear()
        node.fill("clear")
        assert is_stored_in_clear()
        assert windows.sos_json("status", "--data", data)["ready"]


def test_backup_is_restored_on_both_systems(windows, linux, node, folder):
    node.fill("saved")
    (folder / "passphrase").write_text("mot de passe très long\r\n", "utf-8")
    backups = (folder / "backups", "--passphrase-file", folder / "passphrase")
    for _ in range(2):
        windows.sos("backup", "create", *backups, "--data", node.data)
    windows.sos("backup", "prune", *backups, "--keep-last", "1", "--yes")
    windows.sos("backup", "verify", *backups)
    windows.sos("restore", *backups, "--bucket", "saved", "--into", "copy", "--data", node.data)
    assert node.read("copy") == OBJECTS
    for name, installed in {"windows": windows, "linux": linux}.items():
        installed.sos("restore", *backups, "--data", folder / name)
        with installed.serving(folder / name) as restored:
            assert restored.read("saved", node.root_key) == OBJECTS


def test_import_of_folders(windows, node, folder):
    files = {"top.txt": OBJECTS["inline"], "année 1/日本/large.bin": OBJECTS["large"]}
    for name, body in files.items():
        (folder / "files" / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / "files" / name).write_bytes(body)
    windows.sos("import", "--from", folder, "--deep", "--data", node.data)
    assert node.read("files") == files


def test_import_from_a_linux_node(windows, linux, node, folder):
    with linux.serving(folder) as source:
        source.fill("remote")
        windows.sos(
            *("import", "--from", source.endpoint, "--data", node.data),
            AWS_ACCESS_KEY_ID=source.root_key["access_key"],
            AWS_SECRET_ACCESS_KEY=source.root_key["secret_key"],
        )
    assert node.read("remote") == OBJECTS


@pytest.mark.parametrize("creator", ["linux", "windows"])
def test_directory_moves_between_the_systems(windows, linux, folder, creator):
    first, second = (linux, windows) if creator == "linux" else (windows, linux)
    with first.serving(folder, SOS_MASTER_KEY=MASTER_KEY) as node:
        node.fill("first", ServerSideEncryption="AES256")
    with second.serving(folder, SOS_MASTER_KEY=MASTER_KEY) as node:
        assert node.read("first") == OBJECTS
        node.fill("second")
    with first.serving(folder, SOS_MASTER_KEY=MASTER_KEY) as node:
        assert node.read("first") == node.read("second") == OBJECTS
    linux.sos("verify", folder)


def accept_python_of_wine(checkout):
    """Backport this copy, and lower the version that its scripts require."""
    emulate.backport(checkout / "sos")
    file = checkout / "scripts" / "_environment.py"
    version = tuple(map(int, emulate.WINDOWS_PYTHON.split(".")))
    text, found = re.subn(r"(?<=sys.version_info < )\(.*\)", str(version), file.read_text())
    assert found == 1
    file.write_text(text)


def test_demo_script_runs_in_a_fresh_checkout(wine, folder, temporary_files, interpreters):
    """The demo kills its node, and cannot restart it if Wine keeps the port. That is retried."""
    checkout = copy_checkout(folder / "checkout")
    accept_python_of_wine(checkout)
    script = checkout / "scripts" / "demo.py"
    for _ in range(8):
        s3_port, admin_port = free_demo_ports()
        ports = (f"--s3-port={s3_port}", f"--admin-port={admin_port}")
        with wine.started(wine.python, script, *ports) as job:
            until(lambda: PASSED in job.output or job.process.poll() is not None, PASSED, WAIT_S)
            if PASSED in job.output:
                assert is_listening(s3_port)
                assert interpreters()
                assert job.press_ctrl_c() == 0
        until(lambda: not interpreters(), "the node has ended", 10)
        assert not temporary_files()
        if PASSED in job.output:
            return
        refusal = re.search(r"killed the node.*\n.*cannot listen on 127.0.0.1:(\d+)", job.output)
        assert refusal
        assert is_listening(int(refusal[1])), "a process of the demo held the port, not Wine"
    pytest.fail("Wine kept the port of the killed node in every run")


def aws_variables(node):
    key = node.root_key
    return {"AWS_ACCESS_KEY_ID": key["access_key"], "AWS_SECRET_ACCESS_KEY": key["secret_key"]}


def test_every_command_prints_its_help(windows):
    script = (
        "from sos.cli.commands import sos\n"
        "for name in sos.list_commands(None):\n"
        "    sos.main([name, '--help'], 'sos', standalone_mode=False)\n"
    )
    output = windows.run(windows.python, "-c", script)
    assert re.findall(r"Usage: sos (\S+)", output) == sos.list_commands(None)


def test_arguments_and_redirected_output_keep_their_characters(windows):
    assert "'日本%OS%'" in windows.sos("日本%OS%", code=2)


def test_backup_to_s3_takes_its_keys_from_a_program(windows, node, s3, folder):
    node.fill("sent")
    s3.create_bucket(Bucket="vault")
    key = node.root_key
    answer = {"Version": 1, "AccessKeyId": key["access_key"], "SecretAccessKey": key["secret_key"]}
    (folder / "keys.py").write_text(f"import json; print(json.dumps({answer}))")
    python, script, config = map(
        windows.system.path, (windows.system.python, folder / "keys.py", folder / "config")
    )
    (folder / "config").write_text(f'[default]\ncredential_process = {python} "{script}"\n')
    vault = ("s3://vault/a", "--endpoint", node.endpoint, "--data", node.data)
    windows.sos("backup", "create", *vault, "--no-encryption", AWS_CONFIG_FILE=config)
    windows.sos("restore", *vault, "--bucket", "sent", "--into", "back", **aws_variables(node))
    assert node.read("back") == OBJECTS


def test_backup_continues_after_ctrl_c_and_after_a_kill(windows, node, folder):
    node.fill("slow")
    create = ("backup", "create", "--no-encryption", "--data", node.data)
    with windows.started(*windows.program, *create, folder, "--bytes-s=64KiB") as job:
        job.wait_until(lambda: list(folder.glob("locks/*")), "the lock is taken")
        assert job.press_ctrl_c() == 130
    assert not list(folder.glob("locks/*"))
    with windows.started(*windows.program, *create, folder, "--bytes-s=64KiB") as job:
        job.wait_until(lambda: list(folder.glob("locks/*")), "the lock is taken")
    assert "waiting" not in windows.sos(*create, folder).lower()
    assert "cannot write Q:\\backups" in windows.sos(*create, "Q:\\backups", code=1)


def test_bench_and_interrupted_prove_remove_their_buckets(windows, node, s3):
    before, keys = s3.list_buckets()["Buckets"], aws_variables(node)
    windows.sos("bench", node.endpoint, "--operation=mixed", "--seconds=1", "--rounds=1", **keys)
    with windows.started(*windows.program, "prove", node.endpoint, "--rate=30", **keys) as job:
        job.wait_until(lambda: len(s3.list_buckets()["Buckets"]) > len(before), "its bucket exists")
        assert job.press_ctrl_c() == 130
    assert "checking the history so far" in job.output
    assert s3.list_buckets()["Buckets"] == before


def test_compaction_removes_the_old_catalog(windows, node, s3):
    node.fill("compacted")
    deleted = [{"Key": str(number)} for number in range(1000)]
    for key in deleted:
        s3.put_object(Bucket="compacted", Body=OBJECTS["large"][:16_000], **key)
    s3.delete_objects(Bucket="compacted", Delete={"Objects": deleted})
    [old] = node.data.glob("catalog/*/data.mdb")
    assert "little to free" not in windows.sos("compact", "--data", node.data)
    until(lambda: not old.exists(), "the old catalog is removed", 120)
    assert node.read("compacted") == OBJECTS


def test_truncated_catalog_is_refused_and_left_unchanged(windows, folder):
    with windows.serving(folder) as node:
        node.fill("cut")
    [file] = folder.glob("catalog/*/data.mdb")
    file.write_bytes(kept := file.read_bytes()[:8192])
    refusal = windows.sos("serve", folder, *address_flags(node.s3_port), code=EXIT_DAMAGE)
    assert "is damaged" in refusal
    assert file.read_bytes() == kept
