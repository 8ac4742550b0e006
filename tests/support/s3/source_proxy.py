"""An HTTP proxy in front of an import's source. A test's function can replace any reply."""

import http.client
import io
import json
import re
import threading
import time
import zipfile
from collections import namedtuple
from contextlib import closing, contextmanager
from copy import replace
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, unquote

from sos.shared.signer import Credentials, Signer, encode_query
from sos.shared.signing_keys import EMPTY_SHA256

# ``sent_bytes`` cuts the connection after that many bytes of the body.
Answer = namedtuple("Answer", "status headers body sent_bytes", defaults=[None])
_FORWARDED = ("range", "if-match", "x-amz-checksum-mode")


def refuse(status, code):
    body = f"<Error><Code>{code}</Code></Error>".encode()
    return Answer(status, [("Content-Length", str(len(body)))], body)


def with_body(answer, body):
    headers = [pair for pair in answer.headers if pair[0].lower() != "content-length"]
    return replace(answer, headers=[*headers, ("Content-Length", str(len(body)))], body=body)


def with_headers(answer, changed):
    kept = [pair for pair in answer.headers if pair[0].lower() not in changed]
    return replace(answer, headers=[*kept, *changed.items()])


def without_entries(answer, prefix):
    """Remove the entries of a listing whose keys start with ``prefix``."""

    def unless_omitted(entry):
        return b"" if f"<Key>{prefix}".encode() in entry[0] else entry[0]

    pattern = rb"<(Version|DeleteMarker|Contents)>.*?</\1>"
    return with_body(answer, re.sub(pattern, unless_omitted, answer.body))


class Request:
    """A request of the importer. ``forward`` signs it again, so a test may change ``query``."""

    def __init__(self, handler, store):
        self._path, _, query = handler.path.partition("?")
        self._store = store
        self.method = handler.command
        self.is_signed = "authorization" in handler.headers
        self.accepts_gzip = "gzip" in handler.headers.get("accept-encoding", "")
        self.key = unquote(self._path[1:].partition("/")[2])
        self.query = dict(parse_qsl(query, keep_blank_values=True))
        self.headers = {
            name: handler.headers[name] for name in _FORWARDED if name in handler.headers
        }

    @property
    def is_listing(self):
        return "max-keys" in self.query

    @property
    def is_download(self):
        return self.method == "GET" and bool(self.key) and set(self.query) <= {"versionId"}

    def forward(self):
        host, query = f"127.0.0.1:{self._store.port}", list(self.query.items())
        headers = Signer("us-east-1").sign(
            Credentials(self._store.access_key, self._store.secret_key),
            method=self.method,
            host=host,
            path=self._path,
            query=query,
            headers=self.headers,
            payload_hash=EMPTY_SHA256,
            now_ms=time.time_ns() // 1_000_000,
        )
        with closing(http.client.HTTPConnection(host, timeout=60)) as connection:
            connection.request(self.method, f"{self._path}?{encode_query(query)}", None, headers)
            reply = connection.getresponse()
            kept = [pair for pair in reply.getheaders() if pair[0].lower() != "transfer-encoding"]
            answer = Answer(reply.status, kept, reply.read())
        return answer if self.method == "HEAD" else with_body(answer, answer.body)


class _Server(ThreadingHTTPServer):
    request_queue_size = 256


@contextmanager
def source_proxy(store, intercept):
    """Yield the proxy's URL. ``intercept(request)`` returns an Answer, or None to forward."""
    hits = []

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            request = Request(self, store)
            if (answer := intercept(request)) is not None:
                hits.append(request)
            answer = answer or request.forward()
            self.send_response_only(answer.status)
            for name, value in answer.headers:
                self.send_header(name, value)
            self.end_headers()
            if self.command != "HEAD":
                self.wfile.write(answer.body[: answer.sent_bytes])

        do_HEAD = do_GET

    with _Server(("127.0.0.1", 0), Handler) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.02,))
        thread.start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()
            thread.join()
    assert hits, "the proxy never replaced a reply"


def zipped(files):
    with zipfile.ZipFile(data := io.BytesIO(), "w") as archive:
        for name, content in files.items():
            archive.writestr(f"iam-assets/{name}.json", json.dumps(content))
    return data.getvalue()


def with_export(edit):
    """Return a handler that lets ``edit`` change the files of MinIO's IAM export."""

    def through(request):
        if not request.key.endswith("export-iam"):
            return None
        answer = request.forward()
        paths = zipfile.Path(io.BytesIO(answer.body), "iam-assets/").iterdir()
        files = {path.stem: json.loads(path.read_bytes()) for path in paths}
        edit(files)
        return with_body(answer, zipped(files))

    return through
