"""Runs admin operations on a real node, and compares each with its lines in the audit log."""

import json

from sos.admin.client import send_request
from sos.admin.endpoint import AdminEndpoint
from sos.admin.routes import ROUTES
from sos.admin.routing import Route
from sos.admin.signing import signer_headers
from tests.support.cluster.audit_cases import UNLOGGED_FIELDS
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY
from tests.support.cluster.objects import until
from tests.support.console_client import ConsoleClient
from tests.support.s3.audit_cases import HIDDEN

ROOT = {"access_key": ROOT_ACCESS_KEY, "secret_key": ROOT_SECRET_KEY}
ADMIN_OPERATIONS = {
    route.operation.audit.action: route.operation
    for method, _, route in ROUTES.declared()
    if isinstance(route, Route) and method != "GET"
}
_WAIT_S = 90


class LogTail:
    """The lines that a node logs from now on. No line may hold one of ``secrets``."""

    def __init__(self, node, secrets=(HIDDEN, ROOT_SECRET_KEY)):
        self._path = node.log_path
        self._start = self._path.read_bytes().rfind(b"\n") + 1
        self._secrets = secrets

    def wait(self, event, count=1, **fields):
        """Wait for ``count`` lines that have the given fields, and return all such lines."""
        wanted = {"event": event, **fields}
        return until(lambda: self._matching(wanted, count), f"{event} {fields}", 20)

    def _matching(self, fields, count):
        text = self._path.read_bytes()[self._start :].decode()
        assert not [secret for secret in self._secrets if secret in text]
        lines = [json.loads(line) for line in text.split("\n")[:-1] if line.startswith("{")]
        found = [line for line in lines if fields.items() <= line.items()]
        return found if len(found) >= count else None


class AuditedNode:
    """Sends each operation first as a user without rights, and then as a caller who may run it."""

    def __init__(self, node):
        self.node = node
        self.root = ConsoleClient(node).sign_in()
        self.checked_actions = set()
        self._outsider = self.root.new_user("outsider")

    def run(self, action, body, *, key=ROOT, bucket=None, until_state=None):
        """Return the reply. With ``until_state``, repeat the request until it reports that state.

        ``bucket`` is the name that both lines must carry.
        """
        operation = ADMIN_OPERATIONS[action]
        log = LogTail(self.node)

        if action not in self.checked_actions:  # A repeated refusal can count as a poll.
            assert self._send(operation, body, self._outsider).status == 403
            (refused,) = log.wait("admin.action", action=action, user="outsider", status=403)
            assert "arguments" not in refused
            assert (refused.get("bucket"), refused["client"]) == (bucket, "127.0.0.1")

        def final_reply():
            response = self._send(operation, body, key)
            assert response.status == 200, response.body
            assert response.field("state") != "refused", response.body
            return response if until_state in (None, response.field("state")) else None

        reply = until(final_reply, f"{action} is {until_state}", _WAIT_S).body
        result = {name: reply[name] for name in operation.audit.result}
        (allowed,) = log.wait("admin.action", action=action, status=200, result=result)
        unlogged = UNLOGGED_FIELDS.get(action, "").split()
        assert allowed["arguments"] == {name: body[name] for name in body if name not in unlogged}
        assert allowed["access_key"] == key["access_key"]
        assert (allowed.get("bucket"), allowed["client"]) == (bucket, "127.0.0.1")
        self.checked_actions.add(action)
        return reply

    def assert_not_logged(self, *secrets):
        text = self.node.log_path.read_text()
        assert all(secret and secret not in text for secret in secrets)

    def _send(self, operation, body, key):
        secret = key["secret_key"]
        signers = {secret: signer_headers(key["access_key"], "")}
        endpoint = AdminEndpoint(host=self.node.host, port=self.node.admin_port, signers=signers)
        return send_request(
            endpoint, operation.method, operation.path, body=body, root_secret_key=secret
        )
