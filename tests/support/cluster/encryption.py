"""boto3 arguments for server-side encryption, and the switch for a cluster's default."""

import base64
import hashlib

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
SSE = "x-amz-server-side-encryption"
KEY, OTHER_KEY = b"k" * 16 + bytes(range(16)), b"o" * 32


def encrypt_by_default(node):
    """Make SSE-S3 the default in every bucket of the node's cluster."""
    address = Address(host=node.host, port=node.admin_port)
    body = {"is_enabled": True}
    request_json(address, "POST", "/encryption", body=body, root_secret_key=ROOT_SECRET_KEY)


def b64(data):
    return base64.b64encode(data).decode()


def sse_c(key):
    """boto3 encodes a raw key for only some operations, and for none if the MD5 is given."""
    names = ("SSECustomerAlgorithm", "SSECustomerKey", "SSECustomerKeyMD5")
    return dict(zip(names, key_headers(key).values(), strict=True))


def key_headers(key=KEY):
    return {
        f"{SSE}-customer-algorithm": "AES256",
        f"{SSE}-customer-key": b64(key),
        f"{SSE}-customer-key-md5": b64(hashlib.md5(key).digest()),
    }
