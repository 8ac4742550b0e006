"""The chart renders valid resources, and refuses values that would not work."""

import re
import shutil
import subprocess

import pytest
import yaml

import sos
from tests.support.cluster.helm import CHART, expand, find, helm, program, render
from tests.support.cluster.nodes import REPOSITORY
from tests.support.cluster.releases import RELEASE_0_9_0

ODD_TEXT = "$(SOS_ROOT_SECRET_KEY) $$ `id` '\" {{ .Values }}\n- a: é"
INGRESS = {
    "enabled": True,
    "ingressClassName": "nginx",
    "hosts": ["*.example.com"],
    "tls": [{"secretName": "public"}],
}
EVERYTHING = {
    "mode": "distributed",
    "replicas": 3,
    "blobReplicas": 3,
    "antiAffinity": "soft",
    "storageNodes": {"replicas": 2, "persistence": {"size": "4Ti", "storageClass": "disks"}},
    "existingSecret": "root",
    "existingClusterSecret": "keys",
    "existingMasterKeySecret": "master",
    "environment": {"SOS_ZONE": ODD_TEXT, "SOS_MEMORY_BYTES": 2**30},
    "users": [{"accessKey": "app", "existingSecret": "app", "existingSecretKey": "password"}],
    "tls": {"enabled": True, "certSecret": "tls"},
    "trustedProxies": ["10.0.0.0/8"],
    "ingress": INGRESS,
    "consoleIngress": INGRESS,
    "website": {"enabled": True, "domain": "example.org", "ingress": INGRESS},
    "metrics": {"serviceMonitor": {"enabled": True, "additionalLabels": {"release": "watch"}}},
    "backup": {
        "enabled": True,
        "destination": "s3://backups/$(SOS_ROOT_SECRET_KEY); id",
        "endpoint": "https://s3.example.com",
        "existingSecret": "backup",
    },
}


@pytest.fixture(scope="module")
def resources():
    return render(EVERYTHING)


@pytest.mark.parametrize("values", [{}, EVERYTHING], ids=["defaults", "everything"])
def test_lint(values):
    done = helm("lint", "--strict", CHART, values=values)
    assert done.returncode == 0, done.stdout


def test_resources_match_the_kubernetes_schemas(resources, tmp_path):
    built_in = [one for one in (*resources, *render({})) if one["kind"] != "ServiceMonitor"]
    (tmp_path / "all.yaml").write_text(yaml.safe_dump_all(built_in))
    command = [program("kubernetes", "kubernetes-validate"), "--strict", tmp_path / "all.yaml"]

    done = subprocess.run(command, capture_output=True, text=True, check=False)

    assert (done.returncode, done.stdout.count(" passed ")) == (0, len(built_in)), done.stdout


def test_default_image_has_this_version(resources):
    (container,) = find(resources, "StatefulSet", "sos")["spec"]["template"]["spec"]["containers"]
    assert container["image"].endswith(f":{sos.__version__}")


def test_chart_accepts_the_values_of_the_last_release():
    """`helm upgrade --reuse-values` passes them all."""
    command = ["git", "show", f"{RELEASE_0_9_0}:deploy/helm/sos/values.yaml"]
    assert render(yaml.safe_load(subprocess.check_output(command, cwd=REPOSITORY)))


def test_documented_values_render():
    page = (REPOSITORY / "docs/operating/helm.md").read_text().split("## As a subchart")[0]
    values = yaml.safe_load("".join(re.findall(r"```yaml\n(.*?)```", page, re.DOTALL)))
    assert {"Job", "CronJob", "Ingress"} <= {one["kind"] for one in render(values)}


def test_website_ingress_leads_to_the_listener(resources):
    (rule,) = find(resources, "Ingress", "sos-website")["spec"]["rules"]
    backend = rule["http"]["paths"][0]["backend"]["service"]
    (port,) = find(resources, "Service", backend["name"])["spec"]["ports"]
    assert port["name"] == backend["port"]["name"]
    for name in ("sos", "sos-storage"):
        (node,) = find(resources, "StatefulSet", name)["spec"]["template"]["spec"]["containers"]
        ports = {one["name"]: one["containerPort"] for one in node["ports"]}
        variables = {one["name"]: one.get("value") for one in node["env"]}
        assert variables["SOS_WEBSITE"] == f"0.0.0.0:{ports[port['targetPort']]}"
        assert variables["SOS_WEBSITE_DOMAIN"] == "example.org"


def test_website_is_off_by_default_and_works_with_the_values_of_an_older_chart():
    for values in ({}, {"website": None}):
        assert "website" not in str(render(values)).lower()
    enabled = render({"website": {"enabled": True, "service": None, "ingress": None}})
    assert find(enabled, "Service", "sos-website")["spec"]["ports"][0]["port"] == 8080
    refused = helm("template", CHART, values={"website": {"ingress": INGRESS}})
    assert "need website.enabled" in refused.stderr


def test_console_below_the_website_domain_is_refused():
    values = EVERYTHING | {"website": {"enabled": True, "domain": "example.com"}}
    assert "below website.domain" in helm("template", CHART, values=values).stderr


def test_values_stay_text(resources):
    secrets = {"SOS_ROOT_SECRET_KEY": "leaked"}
    node = find(resources, "StatefulSet", "sos")["spec"]["template"]["spec"]["containers"][0]
    variables = {one["name"]: expand(one.get("value", ""), secrets) for one in node["env"]}
    backup = find(resources, "CronJob")["spec"]["jobTemplate"]["spec"]["template"]["spec"]

    assert (variables["SOS_ZONE"], variables["SOS_MEMORY_BYTES"]) == (ODD_TEXT, "1073741824")
    assert (
        expand(backup["containers"][0]["args"][2], secrets) == EVERYTHING["backup"]["destination"]
    )


def test_kubernetes_replaces_no_pod_of_a_cluster_by_itself(resources):
    def strategies(found):
        return [r["spec"]["updateStrategy"]["type"] for r in found if r["kind"] == "StatefulSet"]

    assert strategies(resources) == ["OnDelete", "OnDelete"]
    assert strategies(render({})) == ["RollingUpdate"]


def test_selectors_match_all_nodes_and_no_job(resources):
    selector = find(resources, "Service", "sos")["spec"]["selector"]
    assert find(resources, "PodDisruptionBudget")["spec"]["selector"]["matchLabels"] == selector
    for one in resources:
        if one["kind"] in ("StatefulSet", "Job"):
            labels = one["spec"]["template"]["metadata"]["labels"]
            assert (selector.items() <= labels.items()) == (one["kind"] == "StatefulSet")

    scraped = find(resources, "ServiceMonitor")["spec"]["selector"]["matchLabels"].items()
    services = [one["metadata"] for one in resources if one["kind"] == "Service"]
    assert [one["name"] for one in services if scraped <= one["labels"].items()] == ["sos-nodes"]


def test_two_subcharts_of_a_long_release_have_distinct_short_names(tmp_path):
    shutil.copytree(CHART, tmp_path / "charts" / "sos")
    dependencies = [
        {"name": "sos", "version": "*", "alias": alias, "condition": f"{alias}.enabled"}
        for alias in ("minio", "archive")
    ]
    parent = {"apiVersion": "v2", "name": "app", "version": "1.0.0", "dependencies": dependencies}
    (tmp_path / "Chart.yaml").write_text(yaml.safe_dump(parent))
    values = {"global": {"a": 1}, "minio": {"enabled": True, **EVERYTHING}, "archive": EVERYTHING}

    names = [(one["kind"], one["metadata"]["name"]) for one in render(values, "r" * 53, tmp_path)]

    assert len(set(names)) == len(names)
    assert sum(kind == "StatefulSet" for kind, _ in names) == 4
    for kind, name in names:
        assert len(name) <= (52 if kind in ("StatefulSet", "CronJob") else 63)


@pytest.mark.parametrize(
    ("values", "message"),
    [
        ({"replicas": 4}, "replicas"),
        ({"drivesPerNode": 4}, "drivesPerNode"),
        ({"mode": "distributed"}, "mode contradicts replicas"),
        ({"blobReplicas": 3}, "greater than the number of nodes"),
        ({"replicas": 3, "blobReplicas": 1}, "causes downtime"),
        ({"image": {"tag": "0.9.0"}}, "older than this chart"),
        ({"image": {"tag": "v0.8.0-vault"}}, "older than this chart"),
        ({"rootPassword": "short"}, "at least 8"),
        ({"buckets": [{"name": "logs", "purge": True}]}, "purge"),
        ({"users": [{"accessKey": "app"}]}, "secretKey"),
        ({"environment": {"MINIO_KMS_SECRET_KEY": "a"}}, "would be ignored"),
        ({"tls": {"enabled": True}}, "certSecret"),
        ({"consoleIngress": INGRESS}, "trustedProxies"),
        ({"backup": {"enabled": True, "existingClaim": "a"}}, "SOS_BACKUP_PASSPHRASE"),
    ],
)
def test_mistake_is_refused(values, message):
    done = helm("template", CHART, values=values)
    assert done.returncode != 0
    assert message in done.stderr
