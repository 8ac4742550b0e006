"""A webhook receiver on loopback, and helpers that connect a bucket to it."""

import base64
import hashlib
import hmac
import json
import ssl
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import NamedTuple

from tests.support.cluster.objects import until

DEADLINE_S = 60
SILENT = "silent"  # In place of a status: read the request and never respond.
ENDLESS = "endless"  # In place of a status: respond with 200 and a body that never ends.


class Received(NamedTuple):
    path: str
    headers: dict
    body: bytes
    answer: int | str

    @property
    def record(self):
        (record,) = json.loads(self.body)["Records"]
        return record

    @property
    def key(self):
        return self.record["s3"]["object"]["key"]

    def is_signed_with(self, secret):
        head = f"{self.headers['webhook-id']}.{self.headers['webhook-timestamp']}."
        key = base64.b64decode(secret.removeprefix("whsec_"))
        digest = hmac.new(key, head.encode() + self.body, hashlib.sha256).digest()
        return self.headers["webhook-signature"] == "v1," + base64.b64encode(digest).decode()


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self):
        receiver = self.server
        body = self.rfile.read(int(self.headers["Content-Length"]))
        answer = receiver.answer(body) if callable(receiver.answer) else receiver.answer
        headers = {name.lower(): value for name, value in self.headers.items()}
        receiver.requests.append(Received(self.path, headers, body, answer))
        if answer == SILENT:
            receiver.closing.wait()
            self.close_connection = True
            return
        self.send_response(200 if answer == ENDLESS else answer)
        self.send_header("Location", receiver.location)
        self.send_header("Content-Length", str(1 << 50 if answer == ENDLESS else 0))
        self.end_headers()
        while answer == ENDLESS:
            self.wfile.write(bytes(65536))

    def log_message(self, *_):
        pass


class Receiver(ThreadingHTTPServer):
    """Records each request, and responds with ``answer``, which can be a function of the body.

    ``tls`` is a certificate and its key.
    """

    def __init__(self, answer=200, *, tls=None):
        super().__init__(("127.0.0.1", 0), _Handler)
        self.answer = answer
        self.requests = []
        self.closing = threading.Event()
        self.url = self.location = f"{'https' if tls else 'http'}://127.0.0.1:{self.server_port}"
        if tls:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(*tls)
            self.socket = context.wrap_socket(self.socket, server_side=True)

    def __enter__(self):
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()
        return self

    def __exit__(self, *_):
        self.closing.set()
        self.shutdown()
        self.server_close()

    def handle_error(self, *_):
        """Ignore a sender that disconnects, as a killed node does."""

    def accepted_keys(self):
        return [each.key for each in list(self.requests) if each.answer in (200, ENDLESS)]

    def wait_for(self, key):
        until(lambda: key in self.accepted_keys(), f"the receiver accepts {key}", DEADLINE_S)


def notify(s3, bucket, *webhooks, **rule):
    """Send the bucket's creations and deletions to ``webhooks``. ``rule`` overrides fields."""
    events = ["s3:ObjectCreated:*", "s3:ObjectRemoved:*"]
    rules = [
        {"Id": name, "QueueArn": f"arn:sos:sqs::{name}:webhook", "Events": events, **rule}
        for name in webhooks
    ]
    s3.put_bucket_notification_configuration(
        Bucket=bucket, NotificationConfiguration={"QueueConfigurations": rules}
    )


def wait_for_status(node, name, condition):
    """Return the webhook's entry in the node's status, once it meets ``condition``."""

    def find():
        rows = node.status().get("webhooks", [])
        return next((row for row in rows if row["name"] == name and condition(row)), None)

    return until(find, f"the status of webhook {name} is as expected", DEADLINE_S)
