"""Renders the Helm chart, and runs its containers as local processes, as a kubelet would."""

import base64
import json
import os
import re
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest
import yaml

from sos.admin.endpoint import AdminEndpoint, client_context
from tests.support.cluster.nodes import REPOSITORY
from tests.support.cluster.releases import RELEASE_0_9_0, checkout

with pytest.MonkeyPatch.context() as patch:
    patch.syspath_prepend(REPOSITORY / "scripts")
    import clients

CHART = REPOSITORY / "deploy" / "helm" / "sos"
DOMAIN = "sos-nodes.default.svc"


def program(group, name):
    if not clients.is_installed(group):
        pytest.skip(f"{name} is not installed: run python3 scripts/clients.py --install")
    return clients.HOME / group / "bin" / name


def helm(*words, values, kubeconfig=os.devnull):
    with tempfile.TemporaryDirectory() as home:
        return subprocess.run(
            [program("helm", "helm"), *words, *(["--values", "-"] if values else [])],
            input=json.dumps(values),
            env={"KUBECONFIG": str(kubeconfig), "HOME": home},
            capture_output=True,
            text=True,
            check=False,
        )


def render(values, release="sos", chart=CHART):
    done = helm("template", release, chart, values=values)
    assert done.returncode == 0, done.stderr
    return [resource for resource in yaml.safe_load_all(done.stdout) if resource]


def released_chart(directory):
    """Return an archive of the last release's chart."""
    path = directory / "sos.tgz"
    tree = f"{RELEASE_0_9_0}:deploy/helm"
    subprocess.run(["git", "archive", "--output", path, tree, "sos"], cwd=REPOSITORY, check=True)
    return path


def find(resources, kind, pattern=".*"):
    (found,) = (
        one
        for one in resources
        if one["kind"] == kind and re.fullmatch(pattern, one["metadata"]["name"])
    )
    return found


def expand(text, variables):
    """Apply Kubernetes' rules for $(NAME) and $$."""
    return re.sub(
        r"\$\$|\$\((\w+)\)", lambda at: variables.get(at[1], at[0]) if at[1] else "$", text
    )


class Kubelet:
    """Runs the release "sos". Only addresses and the paths of volumes are replaced."""

    def __init__(self, cluster, resources, secrets):
        self.cluster, self.resources, self.secrets = cluster, resources, secrets
        sets = [one for one in resources if one["kind"] == "StatefulSet"]
        names = [
            f"{one['metadata']['name']}-{index}"
            for one in sets
            for index in range(one["spec"]["replicas"])
        ]
        self.pods = dict(zip(sorted(names), cluster.nodes, strict=True))
        self.variables = {"SOS_CONFIG": str(REPOSITORY / "deploy" / "container.toml")}
        self.replacements = {"sos.default.svc:9000": f"127.0.0.1:{cluster.nodes[0].s3_port}"}
        for name in self.pods:
            self.replacements |= self._addresses(f"{name}.{DOMAIN}", name)

    def secret(self, name):
        if name in self.secrets:
            return self.secrets[name]
        data = find(self.resources, "Secret", name)["data"]
        return {key: base64.b64decode(value).decode() for key, value in data.items()}

    def admin(self, pod, authority=None):
        return AdminEndpoint(
            host="127.0.0.1",
            port=self.pods[pod].admin_port,
            tls=authority and client_context(str(authority)),
            token=self.secret("sos-cluster")["adminToken"],
        )

    def start(self, pod, spec=None):
        stateful_set = find(self.resources, "StatefulSet", pod.rpartition("-")[0])
        spec = spec or stateful_set["spec"]["template"]["spec"]
        node, launch = self.pods[pod], self.launch(pod, spec, spec["containers"][0])
        with node.log_path.open("ab") as log:
            node.process = subprocess.Popen(**launch, stdout=log, stderr=log)

    def run(self, job):
        """Run a Job's containers in order. Return the result of the last one that ran."""
        spec = job["spec"]["template"]["spec"]
        for container in (*spec.get("initContainers", ()), *spec["containers"]):
            launch = self.launch("job", spec, container)
            done = subprocess.run(**launch, capture_output=True, text=True, check=False)
            if done.returncode:
                break
        return done

    def launch(self, pod, spec, container):
        """Mount a container's volumes, and return the arguments for ``subprocess``."""
        replacements = self.replacements | self._mount(pod, spec, container)
        if pod in self.pods:
            replacements |= self._addresses("0.0.0.0", pod)
        pattern = re.compile("|".join(map(re.escape, replacements)))
        variables = dict(self.variables)

        def resolve(text):
            text = pattern.sub(lambda at: replacements[at[0]], expand(text, variables))
            assert not re.search(r"\.svc|0\.0\.0\.0", text)
            return text

        fields = {
            "metadata.name": pod,
            "metadata.labels['apps.kubernetes.io/pod-index']": pod.rpartition("-")[2],
        }
        for source in container.get("envFrom", ()):
            variables |= self.secret(source["secretRef"]["name"])
        for variable in container["env"]:
            match variable.get("valueFrom"):
                case {"fieldRef": {"fieldPath": path}}:
                    variables[variable["name"]] = fields[path]
                case {"secretKeyRef": {"name": name, "key": key}}:
                    variables[variable["name"]] = self.secret(name)[key]
                case {"configMapKeyRef": {"name": name, "key": key}}:
                    data = find(self.resources, "ConfigMap", name)["data"]
                    variables[variable["name"]] = data[key]
                case _:
                    variables[variable["name"]] = resolve(variable["value"])
        python, *words = *container.get("command", ("python", "-m", "sos")), *container["args"]
        assert python == "python"
        image = self._image(container["image"])
        return {
            "args": [sys.executable, "-P", *map(resolve, words)],
            "env": {"PYTHONPATH": str(image), "HOME": replacements["/tmp"], **variables},
        }

    def _image(self, name):
        """Return the directory with the package of an image."""
        if not name.endswith(":0.9.0"):
            return REPOSITORY
        return checkout(RELEASE_0_9_0, Path(tempfile.mkdtemp(dir=self.cluster.directory)))

    def _addresses(self, host, pod):
        node = self.pods[pod]
        ports = {7000: node.node_port, 9000: node.s3_port, 9400: node.admin_port}
        return {f"{host}:{port}": f"127.0.0.1:{local}" for port, local in ports.items()}

    def _mount(self, pod, spec, container):
        volumes = {"data": {}} | {volume["name"]: volume for volume in spec["volumes"]}
        paths = {}
        for mount in container["volumeMounts"]:
            directory = self.cluster.directory / pod / mount["name"]
            directory.mkdir(parents=True, exist_ok=True)
            paths[mount["mountPath"]] = str(directory)
            for name, text in self._files(volumes[mount["name"]]).items():
                (directory / name).write_text(text)
        return paths

    def _files(self, volume):
        match volume:
            case {"secret": {"secretName": name, "items": items}}:
                return {item["path"]: self.secret(name)[item["key"]] for item in items}
            case {"secret": {"secretName": name}}:
                return self.secret(name)
            case {"configMap": {"name": name}}:
                return find(self.resources, "ConfigMap", name)["data"]
        return {}
