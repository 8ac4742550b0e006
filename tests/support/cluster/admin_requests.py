"""Sends signed requests to a node's admin port, without the command line."""

from sos.admin.client import request_json, send_request
from sos.admin.endpoint import AdminEndpoint
from sos.admin.routes import ROUTES
from sos.admin.routing import Route
from sos.admin.signing import signer_headers
from sos.net.address import Address
from tests.support.cluster.nodes import ROOT_SECRET_KEY

SIGNED = [row for row in ROUTES.declared() if isinstance(row[2], Route)]


def send(root, key, method="GET", path="/buckets", body=None):
    secret = key["secret_key"]
    signers = {secret: signer_headers(key["access_key"], key.get("token", ""))}
    endpoint = AdminEndpoint(host=root.node.host, port=root.node.admin_port, signers=signers)
    return send_request(endpoint, method, path, body=body, root_secret_key=secret)


def post(node, path, pair, **body):
    address = Address(host="127.0.0.1", port=node.admin_port)
    return send_request(address, "POST", path, body=body, root_secret_key=pair.secret_key)


def set_quota(node, bucket, **limits):
    address = Address(host="127.0.0.1", port=node.admin_port)
    body = {"name": bucket, **limits}
    request_json(address, "POST", "/buckets/quota", body=body, root_secret_key=ROOT_SECRET_KEY)
