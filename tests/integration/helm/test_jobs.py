"""A node with TLS, the provisioning job and the backup job run from the rendered chart."""

import copy
import json

import boto3
import pytest
from botocore import UNSIGNED
from botocore.config import Config

from sos.admin.client import send_request
from sos.cli.operations.status import fetch
from tests.support.cluster.helm import Kubelet, find, render
from tests.support.cluster.master_keys import OLD_ID
from tests.support.cluster.nodes import MASTER_KEY, Cluster
from tests.support.cluster.objects import until
from tests.support.cluster.operator import error_code
from tests.support.s3.minio import outcome
from tests.support.s3.tls import make_signed_certificate

pytestmark = pytest.mark.timeout(300)

ODD_SECRET = "$(HOME) `id` '\"; $$"
ROOT = {"rootUser": "admin", "rootPassword": "the-root-password"}
READER = {"accessKey": "reader", "existingSecret": "reader", "existingSecretKey": "password"}
VALUES = {
    **ROOT,
    "region": "eu-west-1",
    "environment": {"SOS_GATEWAYS": 1},
    "existingClusterSecret": "sos-cluster",
    "existingMasterKeySecret": "master",
    "tls": {"enabled": True, "certSecret": "tls"},
    "buckets": [
        {"name": "photos", "policy": "download", "versioning": True, "quota": "1MB"},
        {"name": "ledger", "policy": "none", "objectlocking": True, "purge": False},
    ],
    "policies": [
        {
            "name": "photos",
            "statements": [{"actions": ["s3:*"], "resources": ["arn:aws:s3:::photos/*"]}],
        }
    ],
    "users": [
        {"accessKey": "app", "secretKey": ODD_SECRET, "policy": "photos"},
        {**READER, "policy": "read-only"},
    ],
    "backup": {"enabled": True, "existingClaim": "backups", "existingSecret": "backup"},
}


@pytest.fixture(scope="module")
def kubelet(tmp_path_factory):
    directory = tmp_path_factory.mktemp("chart")
    pems = [path.read_text() for path in make_signed_certificate(directory, "sos.test")]
    secrets = {
        "tls": dict(zip(("ca.crt", "tls.crt", "tls.key"), pems, strict=True)),
        "sos-cluster": {"clusterKey": "a-cluster-key-for-tests", "adminToken": "t" * 20},
        "master": {"masterKey": MASTER_KEY},
        "reader": {"password": "the-reader-password\n"},
        "backup": {"SOS_BACKUP_PASSPHRASE": ODD_SECRET},
    }
    with Cluster(directory, count=1) as cluster:
        kubelet = Kubelet(cluster, render(VALUES), secrets)
        kubelet.start("sos-0")
        provision(kubelet)
        yield kubelet


def provision(kubelet, exit_code=0, **changes):
    kubelet.resources = render(VALUES | changes)
    done = kubelet.run(find(kubelet.resources, "Job"))
    assert done.returncode == exit_code, done.stderr
    return done


def client(kubelet, access_key, secret_key, signature="s3v4"):
    return boto3.client(
        "s3",
        endpoint_url=f"https://127.0.0.1:{kubelet.pods['sos-0'].s3_port}",
        verify=str(kubelet.cluster.directory / "authority.pem"),
        aws_access_key_id=access_key,
        aws_secret_access_key=secret_key,
        region_name=VALUES["region"],
        config=Config(signature_version=signature, proxies={}),
    )


def admin(kubelet):
    return kubelet.admin("sos-0", kubelet.cluster.directory / "authority.pem")


def test_provisioning_can_be_repeated_and_follows_the_values(kubelet):
    root, app = client(kubelet, *ROOT.values()), client(kubelet, "app", ODD_SECRET)
    reader = client(kubelet, "reader", "the-reader-password")
    anonymous = client(kubelet, "none", "none", UNSIGNED)
    photo, entry = {"Bucket": "photos", "Key": "a"}, {"Bucket": "ledger", "Key": "a"}
    app.put_object(**photo, Body=b"kept")
    policy = json.loads(root.get_bucket_policy(Bucket="photos")["Policy"])
    own = {**policy["Statement"][0], "Sid": "Own", "Action": "s3:GetObjectTagging"}
    policy["Statement"].append(own)
    root.put_bucket_policy(Bucket="photos", Policy=json.dumps(policy))

    provision(kubelet)

    assert anonymous.get_object(**photo)["Body"].read() == b"kept"
    assert app.put_object(**photo)["VersionId"]
    assert "Quota" in error_code(app.put_object, **photo, Body=bytes(1_000_001))
    assert reader.list_objects_v2(Bucket="ledger")["KeyCount"] == 0
    assert root.get_object_lock_configuration(Bucket="ledger")["ObjectLockConfiguration"]
    for caller, target in ((anonymous, photo), (reader, photo), (app, entry)):
        assert error_code(caller.put_object, **target) == "AccessDenied"

    done = provision(
        kubelet,
        exit_code=1,
        buckets=[{"name": "photos", "policy": "none"}],
        users=[
            {"accessKey": "app", "secretKey": "a-new-secret", "policy": "readonly"},
            {**READER, "policy": "misspelt"},
        ],
    )

    renewed = client(kubelet, "app", "a-new-secret")
    assert error_code(app.get_object, **photo) == "SignatureDoesNotMatch"
    assert error_code(anonymous.get_object, **photo) == "AccessDenied"
    assert error_code(renewed.put_object, **photo) == "AccessDenied"
    assert renewed.get_object(**photo)["Body"].read() == b""
    assert json.loads(root.get_bucket_policy(Bucket="photos")["Policy"])["Statement"] == [own]
    assert done.stderr.startswith("sos: user reader: ")
    assert "misspelt" in done.stderr
    assert reader.list_objects_v2(Bucket="ledger")["KeyCount"] == 0


def test_only_unlisted_users_that_the_chart_created_are_disabled(kubelet):
    def listing(*names):
        return [
            {"accessKey": name, "secretKey": ODD_SECRET, "policy": "read-only"} for name in names
        ]

    def working():
        calls = {name: client(kubelet, name, ODD_SECRET).list_objects_v2 for name in names}
        return [name for name in names if outcome(calls[name], Bucket="photos") == "ok"]

    def operator(*words):
        job = copy.deepcopy(find(kubelet.resources, "Job"))
        (container,) = job["spec"]["template"]["spec"]["containers"]
        container["args"] = [*words, container["args"][-1]]
        done = kubelet.run(job)
        assert done.returncode == 0, done.stderr

    names = ["adopted", "dropped", "suspended"]
    operator("user", "create", "adopted")
    provision(kubelet, users=listing(*names))
    operator("user", "disable", "suspended")
    provision(kubelet, users=[], disableUnlistedUsers=False)
    assert working() == ["adopted", "dropped"]

    provision(kubelet, users=[], buckets=[], policies=[])
    assert working() == ["adopted"]

    provision(kubelet, users=listing(*names) + VALUES["users"])
    assert working() == ["adopted", "dropped"]


def test_conditions_in_the_form_of_minios_chart_all_apply(kubelet):
    conditions = [
        {"StringEquals": '"s3:prefix": "own/"'},
        {"StringEquals": '"aws:username": "lister"'},
        {"IpAddress": '"aws:SourceIp": [\n  "10.0.0.0/8",\n  "127.0.0.0/8"\n]\n'},
    ]
    statement = {"actions": ["s3:ListBucket"], "resources": ["*"], "conditions": conditions}
    policies = [{"name": "own", "statements": [statement]}]
    user = {"accessKey": "lister", "secretKey": ODD_SECRET, "policy": "own"}
    provision(kubelet, policies=policies, users=[user])
    conditions.append({"Bool": "no JSON"})
    done = provision(kubelet, 1, policies=policies, users=[user])
    assert "policy own: write the condition Bool" in done.stderr

    listing = client(kubelet, "lister", ODD_SECRET).list_objects_v2
    assert outcome(listing, Bucket="ledger", Prefix="own/") == "ok"
    assert outcome(listing, Bucket="ledger", Prefix="other/") == "AccessDenied"


def test_backup_job_leaves_a_backup_in_its_volume(kubelet):
    done = kubelet.run(find(kubelet.resources, "CronJob")["spec"]["jobTemplate"])

    assert done.returncode == 0, done.stderr
    assert list(kubelet.cluster.directory.glob("job/backup/sos/manifests/*"))
    assert fetch(admin(kubelet))["last_backup"]


def test_probes_and_metrics_answer_over_https(kubelet):
    (node,) = find(kubelet.resources, "StatefulSet")["spec"]["template"]["spec"]["containers"]
    probes = [node[f"{kind}Probe"]["httpGet"] for kind in ("startup", "liveness", "readiness")]
    paths = ["/metrics", *(probe["path"] for probe in probes)]

    assert {(probe["scheme"], probe["port"]) for probe in probes} == {("HTTPS", "admin")}
    kubelet.cluster.wait(
        lambda: all(send_request(admin(kubelet), "GET", path).status == 200 for path in paths),
        "every path answers",
    )


def test_key_command_stays_text_and_finds_the_files_of_its_secret(tmp_path):
    values = {
        "environment": {"SOS_GATEWAYS": 1},
        "existingMasterKeySecret": "master",
        "masterKeyCommand": "sed -n 's/^$(POD_NAME)=//p' /etc/sos/master-key/token",
    }
    secrets = {"master": {"token": f"$(POD_NAME)={MASTER_KEY}\n"}}
    with Cluster(tmp_path, count=1) as cluster:
        kubelet = Kubelet(cluster, render(values), secrets)
        kubelet.start("sos-0")
        until(kubelet.pods["sos-0"].is_ready, "the node is ready", 60)
        assert OLD_ID in str(fetch(kubelet.admin("sos-0")))
