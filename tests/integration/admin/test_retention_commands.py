"""`sos bucket versioning` and `sos bucket expiry`, as an S3 client sees their effects."""

import json
import uuid

import pytest

from tests.support.cluster import shell
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.operator import run_json, s3_client

TERMINAL = ("stdin", "stdout")
OTHER_RULES = [
    {
        "ID": "a <b> & c",
        "Status": "Disabled",
        "Filter": {"And": {"Tags": [{"Key": "k", "Value": ""}], "ObjectSizeGreaterThan": 0}},
        "NoncurrentVersionExpiration": {"NoncurrentDays": 3, "NewerNoncurrentVersions": 2},
    },
    {"Status": "Enabled", "Prefix": " é\r/", "Expiration": {"Date": "2099-01-01T00:00:00Z"}},
]


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("node"), count=1) as cluster:
        cluster.start()
        yield cluster.nodes[0]


@pytest.fixture(scope="module")
def s3(node):
    return s3_client(node)


@pytest.fixture
def bucket(s3):
    s3.create_bucket(Bucket=(name := uuid.uuid4().hex))
    return name


@pytest.fixture
def run(node, bucket):
    def run(words, code=0, **options):
        line = f"bucket {words.format(bucket)}"
        done = shell.run(line, default_port=node.admin_port, SOS_DATA=node.data, **options)
        assert done.code == code, done
        return done.out + done.err

    return run


def test_versioning_is_enabled_and_suspended(run, s3, bucket):
    assert ": off" in run("versioning disable {}")
    assert "Status" not in s3.get_bucket_versioning(Bucket=bucket)
    run("versioning enable {}")
    run("versioning disable {}", 1, terminals=TERMINAL, typed="n\n")
    assert s3.get_bucket_versioning(Bucket=bucket)["Status"] == "Enabled"
    run("versioning disable {}", terminals=TERMINAL, typed="y\n")
    assert json.loads(run("versioning show {} --json")) == {"versioning": "suspended"}


def test_expiry_preserves_other_rules_and_ages(run, s3, bucket):
    def rules():
        return s3.get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"]

    s3.put_bucket_lifecycle_configuration(
        Bucket=bucket, LifecycleConfiguration={"Rules": OTHER_RULES}
    )
    before = rules()
    run("expiry set {} --prefix logs/ --old-versions 30d --uploads 1w")
    assert rules()[-1]["Expiration"] == {"ExpiredObjectDeleteMarker": True}
    run("expiry set {} --prefix logs/ --objects 90d")
    *others, own = rules()
    assert others == before
    assert own["NoncurrentVersionExpiration"] == {"NoncurrentDays": 30}
    assert own["AbortIncompleteMultipartUpload"] == {"DaysAfterInitiation": 7}
    assert "Expiration" in s3.put_object(Bucket=bucket, Key="logs/a")
    assert "Expiration" not in s3.put_object(Bucket=bucket, Key="a")
    assert "disabled (old versions beyond the newest 2 after 3d)" in run("expiry show {}")
    assert json.loads(run("expiry show {} --json"))["rules"][-1]["days"] == 90
    run(f"expiry delete {{}} {own['ID']}")
    assert rules() == before


def test_expiry_asks_first(run):
    line = "expiry set {} --objects 1d"
    assert "deletes objects after 1d" in run(line, 1, terminals=TERMINAL, typed="\n")
    assert "nothing expires" in run("expiry show {}")
    run(line, terminals=TERMINAL, typed="y\n")
    run("expiry delete {} sos-expiry")
    assert "nothing expires" in run("expiry show {}")


@pytest.mark.parametrize(
    ("words", "code", "cause"),
    [
        ("set {}", 2, "give --objects"),
        ("set {} --objects 36h", 2, "whole days"),
        ("set {} --objects 30", 2, "--objects"),
        ("set {} --objects 0d", 2, "--objects"),
        ("set {} --objects 1d --prefix ''", 2, "--prefix"),
        ("set {} --objects 1d --prefix 'a\x01'", 1, "sos: "),
        ("set absent --objects 1d", 1, "sos: The specified bucket does not exist"),
        ("delete {} absent", 1, "has no rule"),
    ],
)
def test_a_mistake_sets_no_expiry(run, words, code, cause):
    assert cause in run(f"expiry {words}", code)
    assert "nothing expires" in run("expiry show {}")


def test_bucket_shows_that_its_expiry_is_paused(node, run, bucket):
    assert "paused" not in run("show {}")
    run_json(node, "lifecycle", "pause", bucket)
    assert "paused for the bucket" in run("show {}")


@pytest.mark.parametrize("scope", ["bucket", "cluster"])
def test_expiry_says_that_its_rules_are_paused(node, run, bucket, scope):
    words = [bucket] if scope == "bucket" else []
    run_json(node, "lifecycle", "pause", *words)
    for line in ("expiry set {} --objects 1d", "expiry show {}"):
        assert f"paused for the {scope}" in run(line)
    assert json.loads(run("expiry show {} --json"))["lifecycle_paused"] == scope
    run_json(node, "lifecycle", "resume", *words)
    assert "paused" not in run("expiry show {}")
