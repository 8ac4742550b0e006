"""A real Kubernetes API server with the StatefulSet and disruption controllers, on loopback."""

import contextlib
import http.client
import json
import ssl
import subprocess
import time

from tests.support.cluster.helm import clients
from tests.support.s3.tls import make_signed_certificate

TOKEN = "the-administrators-token"


def wait(condition, what):
    deadline_s = time.monotonic() + 240
    while not condition():
        assert time.monotonic() < deadline_s, f"timed out before {what}"
        time.sleep(0.5)


class ControlPlane(contextlib.ExitStack):
    def __init__(self, directory, ports):
        super().__init__()
        self.directory = directory
        self.port, *self._etcd_ports = ports
        self.authority, self._certificate, self._key = make_signed_certificate(directory, "k.test")
        self.kubeconfig = directory / "kubeconfig"
        self._tls = ssl.create_default_context(cafile=self.authority)

    def start(self):
        url = f"https://127.0.0.1:{self.port}"
        etcd, peer = (f"http://127.0.0.1:{port}" for port in self._etcd_ports)
        server = {"server": url, "certificate-authority": str(self.authority)}
        config = {
            "clusters": [{"name": "test", "cluster": server}],
            "users": [{"name": "test", "user": {"token": TOKEN}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        self.kubeconfig.write_text(json.dumps(config))
        (self.directory / "tokens").write_text(f"{TOKEN},admin,admin,system:masters\n")
        self._start(
            "etcd",
            listen_client_urls=etcd,
            advertise_client_urls=etcd,
            listen_peer_urls=peer,
            initial_advertise_peer_urls=peer,
            initial_cluster=f"default={peer}",
        )
        self._start(
            "kube-apiserver",
            etcd_servers=etcd,
            bind_address="127.0.0.1",
            advertise_address="127.0.0.1",
            secure_port=self.port,
            endpoint_reconciler_type="none",
            tls_cert_file=self._certificate,
            tls_private_key_file=self._key,
            token_auth_file="tokens",
            authorization_mode="RBAC",
            service_account_issuer=url,
            service_account_key_file=self._certificate,
            service_account_signing_key_file=self._key,
        )
        wait(self._is_ready, "the API server is ready")
        self._start(
            "kube-controller-manager",
            kubeconfig=self.kubeconfig,
            secure_port=0,
            leader_elect="false",
            controllers="statefulset,disruption,serviceaccount",
        )

    def request(self, method, resource, body=None, group="api/v1"):
        status, data = self._send(method, f"/{group}/namespaces/default/{resource}", body)
        assert status < 300, data
        return json.loads(data)

    def spawn(self, name, **launch):
        """Start a process that logs to NAME.log, and ends with the control plane."""
        with (self.directory / f"{name}.log").open("wb") as log:
            process = subprocess.Popen(**launch, cwd=self.directory, stdout=log, stderr=log)
        self.enter_context(process)
        self.callback(process.kill)
        return process

    def _start(self, name, **flags):
        words = [f"--{flag.replace('_', '-')}={value}" for flag, value in flags.items()]
        self.spawn(name, args=[clients.install("control-plane") / "bin" / name, *words], env={})

    def _is_ready(self):
        try:
            return self._send("GET", "/readyz", None)[0] == 200
        except OSError:
            return False

    def _send(self, method, path, body):
        kind = "merge-patch+json" if method == "PATCH" else "json"
        headers = {"Authorization": f"Bearer {TOKEN}", "Content-Type": f"application/{kind}"}
        connection = http.client.HTTPSConnection("127.0.0.1", self.port, context=self._tls)
        with contextlib.closing(connection):
            connection.request(method, path, body and json.dumps(body), headers)
            response = connection.getresponse()
            return response.status, response.read()
