"""boto3 arguments for server-side encryption, and the switch for a cluster's default."""

from sos.admin.client import request_json
from sos.net.address import Address
from tests.support.cluster.nodes import ROOT_SECRET_KEY
from tests.support.cluster.objects import content

CUSTOMER_KEY = content("customer key", 32)
SSE_C = {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": CUSTOMER_KEY}
SSE_S3 = {"ServerSideEncryption": "AES256"}
BUCKET_DEFAULT = {
    "ServerSideEncryptionConfiguration": {
        "Rules": [{"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}]
    }
}


def encrypt_by_default(node):
    """Make SSE-S3 the default in every bucket of the node's cluster."""
    address = Address(host=node.host, port=node.admin_port)
    body = {"is_enabled": True}
    request_json(address, "POST", "/encryption", body=body, root_secret_key=ROOT_SECRET_KEY)
