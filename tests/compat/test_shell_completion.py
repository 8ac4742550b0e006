"""Presses Tab in real shells, against real nodes."""

import socket
from pathlib import Path

import pytest

from tests.support.cluster.mirrors import two_sites
from tests.support.cluster.nodes import ROOT_SECRET_KEY
from tests.support.cluster.objects import until
from tests.support.cluster.operator import post, run_json, succeed
from tests.support.cluster.tab import SHELLS, interactive, offered, start_request

POLICY = (
    '{"Version": "2012-10-17", '
    '"Statement": [{"Effect": "Allow", "Action": ["s3:GetObject"], "Resource": ["*"]}]}'
)
# MinIO's groups and policies may have any printable character but /, * and ?.
ODD_NAMES = {
    "a1": "a1 $(touch ran) `touch ran` (touch ran);touch ran|x&y>ran",
    "a2": "a2'$HOME\" \\ \\\\ !! [ab] {c,d} #é%s'",
    "a3": 'a3,b:c=d@e "',
    "b:c=d@": "b:c=d@e f",
    "c": "c'$(touch ran)",
}
# Each of these is the only policy of a group, so Tab completes it from an empty word.
ODD_STARTS = ("~root", "=ls", "'$(touch ran)", '"x', "#x", "%self")


def act(node, action, **arguments):
    reply = post(node, "/iam", actions=[{"action": action, "arguments": arguments}])
    assert reply.status == 200, reply


@pytest.fixture(scope="module")
def sites(tmp_path_factory):
    directory = tmp_path_factory.mktemp("sites")
    policy = directory / "policy.json"
    policy.write_text(POLICY)
    with two_sites(directory) as sites:
        succeed(sites.source.nodes[0], "bucket", "create", "remote")
        sites.add("remote")
        node = sites.target.nodes[0]
        for line in (
            "bucket create photos",
            "bucket create logs",
            "snapshot create photos monday",
            "snapshot create logs march",
            f"policy create uploads {policy}",
            "group create staff",
            "user create alice --group staff --policy uploads",
            f"user set-policy alice extra {policy}",
            "account create other",
            "user create olga --account other",
        ):
            succeed(node, *line.split())
        for name in (*ODD_NAMES.values(), "--force", "z\u202ez"):
            act(node, "PutMinioGroup", GroupName=name)
        for number, name in enumerate(ODD_STARTS):
            act(node, "PutMinioPolicy", PolicyName=name, PolicyDocument=POLICY)
            act(node, "PutMinioGroup", GroupName=f"g{number}", Policies=[name])
        yield sites


@pytest.fixture
def node(sites):
    return sites.target.nodes[0]


# --- real shells ----------------------------------------------------------------------------------
def completes_commands_flags_choices_and_paths(terminal, home):
    (home / "secret.txt").touch()
    words = terminal.enter("ke\tcre\t--access wr\t--secret-k\tsecr\t")
    assert words == ["key", "create", "--access", "write", "--secret-key-file", "secret.txt"]


@pytest.mark.parametrize("shell", SHELLS)
def test_tab_completes_commands_and_names(sites, node, tmp_path, shell):
    with interactive(shell, tmp_path, SOS_DATA=node.data, OTHER=sites.source.nodes[0].data) as tty:
        completes_commands_flags_choices_and_paths(tty, tmp_path)
        assert tty.enter("snapshot delete s3://ph\tm\t")[2:] == ["s3://photos", "monday"]
        assert tty.enter("user add-access al\t--bucket=lo\t")[2:] == ["alice", "--bucket=logs"]
        assert tty.enter("key create --secret-key-file=secr\t")[2] == "--secret-key-file=secret.txt"
        assert tty.enter('bucket show --data "$OTHER" \t')[-1] == "remote"
        if shell != "fish":  # fish does not reveal the words after the cursor.
            flag = " --data $OTHER"  # Ctrl-B moves the cursor in front of the flag.
            assert tty.enter(f"bucket show {flag}{chr(2) * len(flag)}\t")[2] == "remote"


@pytest.mark.parametrize("shell", SHELLS)
def test_a_name_with_shell_syntax_stays_text(node, tmp_path, shell):
    with interactive(shell, tmp_path, SOS_DATA=node.data) as terminal:
        for quote in ("", "'", '"'):
            for start, name in ODD_NAMES.items():
                assert terminal.enter(f"group show {quote}{start}\t")[2:] == [name]
        for number, name in enumerate(ODD_STARTS):
            is_withheld = (shell, name) == ("fish", "~root")
            assert terminal.enter(f"group detach g{number} \t")[3:] == [name] * (not is_withheld)
            if quote := {"~": "'", "'": "'", '"': '"'}.get(name[0]):
                assert terminal.enter(f"group detach g{number} {quote}\t")[3:] == [name]
    assert not (tmp_path / "ran").exists()


def write_profile(home, node, program):
    (home / "keys").write_text(f"#!/bin/sh\n{program}\n")
    (home / "keys").chmod(0o755)
    (home / ".aws").mkdir()
    settings = f"endpoint_url = {node.endpoint}\ncredential_process = {home}/keys"
    (home / ".aws/config").write_text(f"[profile work]\n{settings}\n")


@pytest.mark.parametrize("shell", SHELLS)
def test_a_credential_process_cannot_print_or_prompt(node, tmp_path, shell):
    program = "touch ~/asked; echo Password >&2; echo Password >/dev/tty; read x </dev/tty; read x"
    write_profile(tmp_path, node, program)
    with interactive(shell, tmp_path) as terminal:
        assert terminal.enter("snapshot list --profile work ph\t")[-1] == "ph"
        assert (tmp_path / "asked").exists()
        assert "Password" not in terminal.screen()


# --- which names, and from where ------------------------------------------------------------------
@pytest.mark.parametrize(
    ("line", "names"),
    [
        ("bucket show \t", "logs photos remote"),
        ("bucket show S3://p\t", "S3://photos"),
        ("bucket create \t", ""),
        ("watch \t", "logs photos remote"),
        ("trace --bucket l\t", "logs"),
        ("bucket fork photos copy --snapshot \t", "monday"),
        ("bucket website --snapshot \t logs", "march"),
        ("snapshot rollback missing \t", ""),
        ("mirror pause \t", "remote"),
        ("mirror create \t", ""),
        ("mirror create --adopt p\t", "photos"),
        ("user key list \t", "alice"),
        ("user show --account other \t", "olga"),
        ("user create bob --group st\t", "staff"),
        ("user attach alice read-o\t", "read-only"),
        ("user detach alice \t", "uploads"),
        ("user delete-policy alice \t", "extra"),
        ("group remove-user staff \t", "alice"),
        ("group show z\t", ""),
        ("group show -- --f\t", "--force"),
        ("role show \t", ""),
        ("policy delete u\t", "uploads"),
        ("policy delete read\t", ""),
        ("policy explain \t", "alice"),
        ("policy explain --role \t", ""),
        ("policy explain alice s3:GetObject p\t", "photos"),
        ("session delete \t", "alice"),
        # The flags after a mistake might have chosen another cluster.
        ("bucket show --bogus --admin 127.0.0.1:0 \t", ""),
        ("bucket show --profile '' \t", ""),
        ("bucket show --data ~/missing \t", ""),
        ("bucket show --data $UNSET \t", ""),
    ],
)
def test_an_argument_gets_the_names_that_it_takes(node, tmp_path, line, names):
    assert offered(line, tmp_path, SOS_DATA=node.data) == names.split()


def test_tab_writes_nothing_to_the_catalog(sites, tmp_path):
    source = sites.source.nodes[0]
    succeed(source, "user", "create", "sam", "--policy", "read-only")
    before = run_json(source, "status")["applied_index"]
    for line in ("bucket delete \t", "user delete \t", "user detach sam \t", "snapshot delete \t"):
        assert offered(line, tmp_path, SOS_DATA=source.data)
    assert run_json(source, "status")["applied_index"] == before


def test_a_name_that_looks_like_a_flag_is_not_offered_as_an_argument(node, tmp_path):
    names = offered("group delete \t", tmp_path, SOS_DATA=node.data)
    assert "staff" in names
    assert "--force" not in names


def test_tab_finds_the_cluster_and_the_key_as_the_command_does(sites, node, tmp_path):
    source = sites.source.nodes[0]
    admin = f"127.0.0.1:{source.admin_port}"
    root = {"SOS_ROOT_SECRET_KEY": ROOT_SECRET_KEY}
    assert offered(f"bucket show --admin={admin} \t", tmp_path, SOS_DATA=node.data) == ["remote"]
    assert offered("bucket show \t", tmp_path, SOS_ADMIN=admin, **root) == ["remote"]
    assert offered("bucket show \t", tmp_path, SOS_ADMIN=admin) == []
    # A change is refused while the variables name two clusters.
    assert offered("bucket delete \t", tmp_path, SOS_ADMIN=admin, SOS_DATA=node.data) == []

    key = run_json(node, "key", "create", "--bucket", "logs", "--access", "read")
    fields = f'"AccessKeyId": "{key["access_key"]}", "SecretAccessKey": "{key["secret_key"]}"'
    write_profile(tmp_path, node, f"""echo '{{"Version": 1, {fields}}}'""")
    assert offered("snapshot list --profile work \t", tmp_path, SOS_DATA=source.data) == ["logs"]
    forbidden = f"user show --profile work --admin 127.0.0.1:{node.admin_port} \t"
    assert offered(forbidden, tmp_path) == []


# --- giving up ------------------------------------------------------------------------------------
@pytest.mark.parametrize("command", ["bucket show", "snapshot list"])
@pytest.mark.parametrize("is_listening", [True, False])
def test_tab_gives_up_on_a_node_that_does_not_answer(tmp_path, command, is_listening):
    with socket.socket() as port:
        port.bind(("127.0.0.1", 0))
        if is_listening:
            port.listen()
        line = f"{command} --admin 127.0.0.1:{port.getsockname()[1]} \t"
        assert offered(line, tmp_path, SOS_ROOT_SECRET_KEY=ROOT_SECRET_KEY, TAB_S_MAX="") == []


def has_ended(pid):
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2].startswith("Z")
    except FileNotFoundError, ProcessLookupError:
        return True


@pytest.mark.parametrize("ending", ["deadline", "kill"])
def test_a_slow_credential_process_is_ended_with_its_children(node, tmp_path, ending):
    write_profile(tmp_path, node, "sleep 600 & echo $PPID $$ $! > ~/pids; wait")
    with start_request("snapshot list --profile work \t", tmp_path, TAB_S_MAX=6) as process:
        pids = until(lambda: (tmp_path / "pids").read_text().split(), "the program starts", 30)
        if ending == "kill":
            process.kill()
        assert process.communicate(timeout=30) == ("", "")
    until(lambda: all(map(has_ended, pids)), "every process ends", 20)
