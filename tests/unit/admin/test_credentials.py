"""Which credentials the admin port accepts, what it logs, and how key files are read."""

import json
import shutil
from copy import replace

import pytest
from click.testing import CliRunner

from sos.admin.client import send_request, send_signed
from sos.admin.directory_proof import placed_secret
from sos.admin.signing import CHALLENGE_PATH
from sos.admin.stores.keys import KeyPair
from sos.base.reporting.telemetry import log
from sos.cli.commands import sos
from sos.config import root_keys_file
from sos.config.root_keys_file import RootPair
from tests.support.fakes.admin_server import NEW_SECRET as _NEW
from tests.support.fakes.admin_server import ROOT_SECRET as _ROOT
from tests.support.fakes.admin_server import Core, Node
from tests.support.fakes.admin_server import run_against as _at

CLUSTER_KEY = "a cluster key of some length"
MEMBER = {"action": "remove", "name": "n2"}


class Follower(Core):
    """A core whose catalog becomes ``latest`` with the next barrier, if it has a majority."""

    def __init__(self, *, has_majority=True, **latest):
        super().__init__(_ROOT)
        self.root = super().root_key()
        self.latest = replace(self.root, **latest)
        self.has_majority = has_majority
        self.rotations = 0

    def root_key(self):
        return self.root

    async def catch_up(self):
        if self.has_majority:
            self.root = self.latest
        return self.has_majority

    async def rotate_root(self, replaces):
        self.rotations += 1
        return KeyPair("NEWROOT", _NEW)

    async def revoke(self, access_key):
        return access_key in ("ROOT", "SOSOLD")

    async def ask(self, document, access_key):
        return {"state": "working"}

    def start_now(self, request):
        return "00ff"


def status(node, method, path, secret=_ROOT, body=None):
    return _at(
        node.serve, lambda at: send_request(at, method, path, body=body, root_secret_key=secret)
    ).status


def command(handler, words, **variables):
    environment = dict.fromkeys(("SOS_ROOT_SECRET_KEY", "SOS_CLUSTER_KEY")) | variables
    return _at(
        handler,
        lambda at: CliRunner().invoke(sos, [*words.split(), "--admin", str(at)], env=environment),
    )


@pytest.fixture
def data(tmp_path):
    directory = tmp_path / "data"
    directory.mkdir()
    (directory / "identity").touch()
    (directory / "root-keys").write_bytes(root_keys_file.render_file(RootPair("ROOT", _ROOT)))
    return directory


@pytest.fixture
def logged(capsys):
    log.configure(level="info")
    return lambda: [json.loads(line) for line in capsys.readouterr().err.splitlines()]


@pytest.mark.parametrize("latest", [{"enabled": False}, {"secret_key": "rotated"}])
@pytest.mark.parametrize(
    "route", ["POST /keys", "GET /keys", "POST /keys/rotate-root", "POST /scrub", "GET /damaged"]
)
def test_lagging_node_refuses_a_revoked_secret(route, latest):
    assert status(Node(core=Follower(**latest)), *route.split()) == 403


def test_lagging_node_accepts_the_new_secret():
    assert status(Node(core=Follower(secret_key="rotated")), "GET", "/keys", "rotated") == 200


def test_node_without_majority_only_lists_damaged_objects():
    node = Node(core=Follower(has_majority=False))
    assert status(node, "GET", "/damaged") == 200
    assert status(node, "POST", "/scrub") == 503
    assert status(node, "POST", "/keys") == status(node, "POST", "/keys/rotate-root") == 503
    assert status(node, "GET", "/damaged", "wrong") == 503

    node.core.root = replace(node.core.root, enabled=False)
    assert status(node, "POST", "/scrub") == status(node, "POST", "/member") == 403


def test_scrub_waits_for_an_election():
    node = Node(core=Follower(has_majority=False))
    done = {"name": "n1", "node": "n1@1", "age_s": 0.0, "requests": ["00ff"], "is_done": True}
    node.core.scrub_states = lambda: [done]

    async def electing(request):
        response = await node.serve(request)
        node.core.has_majority |= response.status == 503
        return response

    assert command(electing, "scrub --now", SOS_ROOT_SECRET_KEY=_ROOT).exit_code == 0


def test_other_credentials_are_good_only_for_rotating_root(data):
    node = Node(core=Follower(), cluster_key=CLUSTER_KEY, directory=data)

    def with_directory(path):
        def source(challenge):
            return placed_secret(str(data), challenge)

        return _at(node.serve, lambda at: send_signed(at, "POST", path, b"", source)).status

    for path, expected in (("/keys", 403), ("/member", 403), ("/keys/rotate-root", 200)):
        assert status(node, "POST", path, CLUSTER_KEY) == with_directory(path) == expected
    assert sorted(path.name for path in data.iterdir()) == ["identity", "root-keys"]


def test_backup_of_the_directory_cannot_rotate_a_revoked_root(data, tmp_path):
    node = Node(core=Follower(enabled=False), directory=data)
    backup = shutil.copytree(data, tmp_path / "backup")

    refused = command(node.serve, f"key rotate-root --data {backup}")
    assert (refused.exit_code, node.core.rotations) == (1, 0)
    assert "the data directory was refused; the secret in root-keys was refused" in refused.stderr
    assert status(node, "POST", "/keys/rotate-root", "") == 403  # this node has no cluster key

    done = command(node.serve, f"key rotate-root --data {data}")
    assert done.stdout == f"access key NEWROOT\nsecret key {_NEW}\n"


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_cluster_key_file_rotates_a_revoked_root(tmp_path, encoding):
    node = Node(core=Follower(enabled=False), cluster_key=CLUSTER_KEY)
    (tmp_path / "key").write_bytes(f"{CLUSTER_KEY}\r\n".encode(encoding))

    done = command(node.serve, f"key rotate-root --json --cluster-key-file {tmp_path}/key")

    assert json.loads(done.stdout) == {"access_key": "NEWROOT", "secret_key": _NEW}


def test_lost_answer_says_where_the_new_pair_is():
    node = Node(core=Follower())

    async def lossy(request):
        response = await node.serve(request)
        if request.path != CHALLENGE_PATH:
            raise ConnectionError
        return response

    result = command(lossy, "key rotate-root", SOS_ROOT_SECRET_KEY=_ROOT, SOS_CLUSTER_KEY=_ROOT)

    assert (result.exit_code, node.core.rotations) == (1, 1)
    assert "root-keys on each node has the new pair" in result.stderr


@pytest.mark.parametrize(("words", "code"), [("key delete ROOT", 0), ("key rotate ROOT", 1)])
def test_commands_on_the_root_key_point_to_rotate_root(words, code):
    node = Node(core=Follower())

    async def no_key(access_key, creator):
        return None

    node.core.rotate = no_key
    result = command(node.serve, words, SOS_ROOT_SECRET_KEY=_ROOT)

    assert result.exit_code == code
    assert "sos key rotate-root" in result.stderr + str(result.exception)


@pytest.mark.parametrize(
    ("flags", "limits"),
    [
        ("", (False, False)),
        ("--access admin", (False, False)),
        ("--access write", (False, True)),
        ("--access read", (True, False)),
        ("--read-only", (True, False)),
        ("--read-only --access write", None),
    ],
)
def test_access_flags(flags, limits):
    node = Node()
    command(node.serve, f"key create {flags}", SOS_ROOT_SECRET_KEY=_ROOT)
    made = [(key.read_only, key.objects_only) for key in node.core.made]
    assert made == ([] if limits is None else [limits])


@pytest.mark.parametrize(
    "body", [{"access": "owner"}, {"access": []}, {"access": "write", "read_only": True}]
)
def test_invalid_access_creates_no_key(body):
    node = Node()
    assert (status(node, "POST", "/keys", body=body), node.core.made) == (400, [])


def test_actions_are_logged_with_their_key_and_no_secret(logged):
    node = Node(core=Follower(), cluster_key=CLUSTER_KEY)
    status(node, "POST", "/keys", body={"name": "ci", "access": "write"})
    status(node, "POST", "/keys/revoke", body={"access_key": _NEW})  # a secret in place of an id
    status(node, "POST", "/keys/rotate-root", CLUSTER_KEY)
    for _ in range(3):
        status(node, "POST", "/member", body=MEMBER)

    lines = logged()

    assert [
        (one["action"], one["credential"], one["access_key"], one["status"]) for one in lines
    ] == [
        ("key.create", "root-key", "ROOT", 200),
        ("key.revoke", "root-key", "ROOT", 404),
        ("key.rotate-root", "cluster-key", "", 200),
        ("member.change", "root-key", "ROOT", 200),
    ]
    assert lines[0]["client"] == "127.0.0.1"
    assert lines[0]["arguments"] == {"name": "ci", "access": "write"}
    assert lines[0]["result"] == {"access_key": "SOSNEW"}
    assert not any(secret in str(lines) for secret in (_ROOT, _NEW, CLUSTER_KEY))


def test_refusals_are_logged_once_a_minute(logged):
    node = Node(core=Follower(enabled=False))
    for seconds in (0, 1, 1, 60):
        node.clock.advance(seconds)
        status(node, "POST", "/keys")

    assert [(one["event"], one["access_key"]) for one in logged()] == [
        ("admin.refused", "ROOT")
    ] * 2


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
@pytest.mark.parametrize("line", ["{}={}\r\n", 'export {}="{}"\n', "  {} = '{}'  # root\r"])
def test_root_keys_reads_the_same_however_it_was_saved(tmp_path, line, encoding):
    text = line.format("SOS_ROOT_SECRET_KEY", "a=b #c") + line.format("SOS_ROOT_ACCESS_KEY", "me")
    (tmp_path / "root-keys").write_bytes(f"{text}# SOS_ROOT_SECRET_KEY=old".encode(encoding))

    assert root_keys_file.read_file(str(tmp_path)) == RootPair("me", "a=b #c")


@pytest.mark.parametrize("secret", ['"quoted secret"', "'quoted' #secret'", " spaced secret "])
def test_every_secret_survives_the_file(tmp_path, secret):
    (tmp_path / "root-keys").write_bytes(root_keys_file.render_file(RootPair("me", secret)))

    assert root_keys_file.read_file(str(tmp_path)).secret_key == secret
