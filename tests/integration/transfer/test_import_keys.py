"""A repeated import stops if, and only if, a key may allow more in SOS than in MinIO."""

import json
import shlex
from functools import partial

import pytest
from click.testing import CliRunner

from sos.cli.commands import sos
from tests.support.cluster.identity import allow, policy
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.operator import s3_client
from tests.support.s3.imports import import_report, isolated_variables, problems
from tests.support.s3.minio import Store, outcome
from tests.support.s3.source_proxy import refuse, source_proxy, with_export

OBJECTS = "arn:aws:s3:::shop/*"
POLICIES = {
    "get": allow("s3:GetObject", OBJECTS),
    "put": allow("s3:PutObject", OBJECTS),
    "all": allow("s3:*", "arn:aws:s3:::*"),
    "part": allow("s3:GetObject", "arn:aws:s3:::shop/www/*"),
    "deny": allow("s3:GetObject", OBJECTS, Effect="Deny"),
}
DOCUMENTS = {name: json.loads(policy(statement)) for name, statement in POLICIES.items()}


@pytest.fixture(scope="module")
def node(tmp_path_factory, minio):
    minio.client().create_bucket(Bucket="shop")
    with Cluster(tmp_path_factory.mktemp("import"), count=1) as cluster:
        cluster.start()
        yield cluster.nodes[0]


class Scene:
    """A MinIO whose export has one user, which a first run has imported."""

    def __init__(self, node, minio, name):
        self.name = name
        self.node = node
        self.keys = minio.variables
        self.files = {
            "policies": dict(DOCUMENTS),
            "users": {name: {"secretKey": "secret-of-user", "status": "enabled"}},
            "user_mappings": {name: {"policy": "get"}},
        }
        self.client = Store(
            port=node.s3_port, access_key=name, secret_key="secret-of-user"
        ).client()

    def attach(self, policies):
        self.files["user_mappings"][self.name]["policy"] = policies

    def read(self):
        return outcome(self.client.get_object, Bucket="shop", Key=self.name)

    def is_copied(self):
        return outcome(s3_client(self.node).head_object, Bucket="shop", Key=self.name) == "ok"

    def correct(self, report):
        words = shlex.split(report["problems"][-1]["message"].partition(": sos ")[2])
        return CliRunner().invoke(sos, words, env=isolated_variables(self.keys)).exit_code


@pytest.fixture
def scene(node, minio, request):
    scene = Scene(node, minio, "".join(filter(str.isalpha, request.node.name))[-40:])
    with source_proxy(minio, with_export(lambda files: files.update(scene.files))) as url:
        scene.run = partial(import_report, node, url, minio.variables, "shop")
        assert scene.run("--identities")["problems"] == []
        minio.client().put_object(Bucket="shop", Key=scene.name, Body=b"1")
        yield scene


@pytest.mark.parametrize("policies", ["get,put", "all"])
def test_user_who_gains_rights_stops_nothing(scene, policies):
    scene.attach(policies)

    assert problems(scene.run("--identities")) == [("identity", "")]

    assert scene.read() == "ok"
    assert scene.run("--strict")["problems"] == []


RESTRICTIONS = {
    "deny": lambda scene: scene.attach("get,deny"),
    "prefix": lambda scene: scene.attach("part,put"),
    "document": lambda scene: scene.files["policies"].update(get=DOCUMENTS["part"]),
    "secret": lambda scene: scene.files["users"][scene.name].update(secretKey="another-secret"),
}


@pytest.mark.parametrize("restriction", RESTRICTIONS)
@pytest.mark.parametrize("flags", [(), ("--identities",)], ids=["plain", "flag"])
def test_restricted_user_stops_the_copy(scene, flags, restriction):
    RESTRICTIONS[restriction](scene)

    report = scene.run(*flags)

    assert not scene.is_copied()
    (difference,) = scene.run("--verify")["protection_differences"]
    assert (difference["aspect"], difference["consequence"]) == ("identities", "more_open")
    assert scene.correct(report) == 0
    assert scene.is_copied()
    assert scene.read() != "ok"


def test_service_account_is_compared_with_its_own_policy(scene):
    account = {"parent": scene.name, "secretKey": "secret-of-key", "status": "on"}
    account |= {"sessionPolicy": DOCUMENTS["get"], "claims": {"sa-policy": "embedded-policy"}}
    scene.files["svcaccts"] = {"service": account}
    assert scene.run("--identities")["problems"] == []

    account["sessionPolicy"] = DOCUMENTS["all"]
    assert scene.run("--strict")["problems"] == []

    account["sessionPolicy"] = DOCUMENTS["part"]
    assert "1 access key ('service')" in scene.run()["problems"][0]["message"]


def test_plain_run_creates_no_user(scene):
    scene.files["users"]["new-user"] = scene.files["users"][scene.name]
    assert scene.run("--strict")["problems"] == []
    assert scene.run("--identities", "--dry-run")["identities"]["user"]["created"] == 1


def test_unreadable_identities_are_a_difference(node, minio, scene):
    def hides(request):
        return refuse(403, "AccessDenied") if request.key.endswith("export-iam") else None

    with source_proxy(minio, hides) as url:
        report = import_report(node, url, minio.variables, "shop")

    assert "were not compared" in report["protection_differences"][0]["message"]


def test_note_on_a_public_policy_is_true(minio, scene):
    old = minio.client()
    old.create_bucket(Bucket="open")
    old.put_object(Bucket="open", Key="k", Body=b"1")
    public = policy(allow("s3:GetObject", "arn:aws:s3:::open/*", Principal="*"))
    old.put_bucket_policy(Bucket="open", Policy=public)

    notes = scene.run("--bucket", "open")["notes"]

    assert outcome(scene.client.get_object, Bucket="open", Key="k") == "ok"
    assert any("also applies to signed requests" in note for note in notes)
