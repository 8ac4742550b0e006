"""A minimal, correct in-memory S3 for tests of `sos prove`. It does not verify signatures."""

import asyncio
import hashlib
import random
import ssl
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field
from types import TracebackType
from urllib.parse import parse_qs, unquote, urlsplit
from xml.sax.saxutils import escape


@dataclass(frozen=True, kw_only=True)
class Request:
    method: str
    target: str  # the raw request target
    bucket: str
    key: str
    query: dict[str, str]
    headers: dict[str, str]
    body: bytes


@dataclass(frozen=True, kw_only=True)
class Response:
    status: int = 200
    headers: dict[str, str] = field(default_factory=dict)
    body: bytes = b""


Handler = Callable[[Request], Awaitable[Response]]


def refusal(status: int, code: str) -> Response:
    return Response(status=status, body=f"<Error><Code>{code}</Code></Error>".encode())


def md5(body: bytes) -> str:
    return hashlib.md5(body).hexdigest()


@dataclass(kw_only=True)
class Upload:
    key: str
    parts: dict[int, bytes] = field(default_factory=dict)


@dataclass(frozen=True, kw_only=True)
class _Object:
    body: bytes
    etag: str


class MemoryStore:
    """A linearizable store: each request takes effect between its arrival and its response."""

    def __init__(self, *, delay_s: float = 0.002, has_own_etags: bool = False) -> None:
        self.buckets: dict[str, dict[str, _Object]] = {}
        self._uploads: dict[str, Upload] = {}
        self._delay_s = delay_s
        self._has_own_etags = has_own_etags  # a random ETag for each write and copy
        self._random = random.Random(1)

    def put(self, bucket: str, key: str, body: bytes) -> None:
        """Store an object directly, without a request."""
        self.buckets.setdefault(bucket, {})[key] = _Object(body=body, etag=md5(body))

    async def __call__(self, request: Request) -> Response:
        await asyncio.sleep(self._delay_s * self._random.random())
        response = self._answer(request)
        await asyncio.sleep(self._delay_s * self._random.random())
        return response

    def _answer(self, request: Request) -> Response:
        if not request.key:
            return self._bucket(request)
        objects = self.buckets.get(request.bucket)
        if objects is None:
            return refusal(404, "NoSuchBucket")
        if "uploadId" in request.query or "uploads" in request.query:
            return self._upload(request, objects)
        if request.method in ("PUT", "DELETE"):
            return self._write(request, objects)
        found = objects.get(request.key)
        if found is None:
            return refusal(404, "NoSuchKey")
        return Response(headers={"etag": f'"{found.etag}"'}, body=found.body)

    def _bucket(self, request: Request) -> Response:
        if request.method == "PUT":
            self.buckets.setdefault(request.bucket, {})
            return Response()
        objects = self.buckets.get(request.bucket)
        if objects is None:
            return refusal(404, "NoSuchBucket")
        if request.method == "DELETE":
            if objects:
                return refusal(409, "BucketNotEmpty")
            del self.buckets[request.bucket]
            return Response(status=204)
        if "versions" in request.query:
            return refusal(501, "NotImplemented")
        if "uploads" in request.query:
            rows = "".join(
                f"<Upload><Key>{escape(upload.key)}</Key><UploadId>{name}</UploadId></Upload>"
                for name, upload in self._uploads.items()
            )
            return Response(
                body=f"<ListMultipartUploadsResult>{rows}</ListMultipartUploadsResult>".encode()
            )
        prefix = request.query.get("prefix", "")
        rows = "".join(
            f"<Contents><Key>{escape(key)}</Key><ETag>&quot;{one.etag}&quot;</ETag>"
            f"<Size>{len(one.body)}</Size></Contents>"
            for key, one in sorted(objects.items())[:1000]
            if key.startswith(prefix)
        )
        return Response(body=f"<ListBucketResult>{rows}</ListBucketResult>".encode())

    def _write(self, request: Request, objects: dict[str, _Object]) -> Response:
        current = objects.get(request.key)
        if request.headers.get("if-none-match") == "*" and current is not None:
            return refusal(412, "PreconditionFailed")
        wanted = request.headers.get("if-match", "").strip('"')
        if wanted and current is None:
            return refusal(404, "NoSuchKey")
        if wanted and current is not None and current.etag != wanted:
            return refusal(412, "PreconditionFailed")
        if request.method == "DELETE":
            objects.pop(request.key, None)
            return Response(status=204)
        source = request.headers.get("x-amz-copy-source")
        if source is None:
            made = objects[request.key] = self._made(request.body, md5(request.body))
            return Response(headers={"etag": f'"{made.etag}"'})
        copied = objects.get(unquote(source).lstrip("/").partition("/")[2])
        if copied is None:
            return refusal(404, "NoSuchKey")
        made = objects[request.key] = self._made(copied.body, copied.etag)
        row = f"<CopyObjectResult><ETag>&quot;{made.etag}&quot;</ETag></CopyObjectResult>"
        return Response(body=row.encode())

    def _made(self, body: bytes, etag: str) -> _Object:
        if self._has_own_etags:
            etag = f"{self._random.getrandbits(64):x}"
        return _Object(body=body, etag=etag)

    def _upload(self, request: Request, objects: dict[str, _Object]) -> Response:
        if "uploads" in request.query:
            name = f"u{self._random.getrandbits(64):x}"
            self._uploads[name] = Upload(key=request.key)
            row = (
                f"<InitiateMultipartUploadResult><UploadId>{name}</UploadId>"
                "</InitiateMultipartUploadResult>"
            )
            return Response(body=row.encode())
        name = request.query["uploadId"]
        upload = self._uploads.get(name)
        if upload is None:
            return refusal(404, "NoSuchUpload")
        if request.method == "PUT":
            upload.parts[int(request.query["partNumber"])] = request.body
            return Response(headers={"etag": f'"{md5(request.body)}"'})
        if request.method == "DELETE":
            del self._uploads[name]
            return Response(status=204)
        if request.method == "GET":
            rows = "".join(
                f"<Part><PartNumber>{number}</PartNumber><ETag>{md5(body)}</ETag>"
                f"<Size>{len(body)}</Size></Part>"
                for number, body in sorted(upload.parts.items())
            )
            return Response(body=f"<ListPartsResult>{rows}</ListPartsResult>".encode())
        return self._complete(request, objects, name, upload)

    def _complete(
        self, request: Request, objects: dict[str, _Object], name: str, upload: Upload
    ) -> Response:
        text = request.body.decode()
        named = [int(row.partition("<")[0]) for row in text.split("<PartNumber>")[1:]]
        etags = [row.partition("<")[0].strip('"') for row in text.split("<ETag>")[1:]]
        bodies = [upload.parts.get(number, b"") for number in named]
        if [md5(body) for body in bodies] != etags:
            return refusal(400, "InvalidPart")
        del self._uploads[name]
        digests = b"".join(hashlib.md5(body).digest() for body in bodies)
        made = objects[upload.key] = self._made(b"".join(bodies), f"{md5(digests)}-{len(bodies)}")
        etag = f"<ETag>&quot;{made.etag}&quot;</ETag>"
        return Response(
            body=f"<CompleteMultipartUploadResult>{etag}</CompleteMultipartUploadResult>".encode()
        )


class VersionedStore(MemoryStore):
    """Keeps every version until it is deleted by id, and lists versions in small pages."""

    page = 50

    def __init__(self) -> None:
        super().__init__()
        self.versions: dict[str, str] = {}  # version id -> key

    def _answer(self, request: Request) -> Response:
        if not request.key and "versions" in request.query:
            rows = "".join(
                f"<Version><Key>{key}</Key><VersionId>{name}</VersionId></Version>"
                for name, key in list(self.versions.items())[: self.page]
            )
            return Response(body=f"<ListVersionsResult>{rows}</ListVersionsResult>".encode())
        if "versionId" in request.query:
            self.versions.pop(request.query["versionId"], None)
            return Response(status=204)
        response = super()._answer(request)
        if request.key and request.method in ("PUT", "DELETE") and not request.query:
            self.versions[f"v/{self._random.getrandbits(64):x}+"] = request.key
        return response


async def wait_for_others(requests: asyncio.Semaphore, count: int) -> None:
    """Wait for ``count`` requests, or until the other clients have moved to another prefix."""
    with suppress(TimeoutError):
        for _ in range(count):
            async with asyncio.timeout(0.5):
                await requests.acquire()


class LateStore(MemoryStore):
    """Evaluates a copy or an upload completion first, and writes the result atomically later.

    One such write per prefix waits for other requests, so that they interleave even on a busy
    machine. The other writes do not wait.
    """

    def __init__(self) -> None:
        super().__init__(has_own_etags=True)
        self._arrivals: dict[str, asyncio.Semaphore] = {}  # for the prefixes with a waiting write

    async def __call__(self, request: Request) -> Response:
        folder = request.key.rpartition("/")[0]
        if folder in self._arrivals:
            self._arrivals[folder].release()
            return await super().__call__(request)
        is_complete = request.method == "POST" and "uploadId" in request.query
        if not is_complete and "x-amz-copy-source" not in request.headers:
            return await super().__call__(request)
        before = MemoryStore(has_own_etags=self._has_own_etags)
        before._random = self._random
        before.buckets = {name: dict(objects) for name, objects in self.buckets.items()}
        before._uploads = dict(self._uploads)
        response = before._answer(request)
        arrivals = self._arrivals[folder] = asyncio.Semaphore(0)
        await wait_for_others(arrivals, 16)
        del self._arrivals[folder]
        if response.status == 200:
            self.buckets[request.bucket][request.key] = before.buckets[request.bucket][request.key]
            self._uploads.pop(request.query.get("uploadId", ""), None)
        return response


class Server:
    """Serves ``handler`` on a free loopback port for the duration of the ``async with`` block."""

    def __init__(self, handler: Handler, *, tls: ssl.SSLContext | None = None) -> None:
        self._handler = handler
        self._tls = tls
        self._server: asyncio.Server | None = None
        self._open: dict[asyncio.StreamWriter, asyncio.Task[None] | None] = {}
        self.url = ""

    async def __aenter__(self) -> Server:
        self._server = await asyncio.start_server(
            self._serve, "127.0.0.1", 0, limit=1 << 20, ssl=self._tls
        )
        scheme = "https" if self._tls else "http"
        self.url = f"{scheme}://127.0.0.1:{self._server.sockets[0].getsockname()[1]}"
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        assert self._server is not None
        self._server.close()
        tasks = [task for task in self._open.values() if task is not None]
        for writer in list(self._open):
            writer.close()
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._open[writer] = asyncio.current_task()
        try:
            while (request := await _read(reader)) is not None:
                response = await self._handler(request)
                writer.write(_head(request, response))
                if request.method != "HEAD":
                    writer.write(response.body)
                await writer.drain()
        except OSError, asyncio.CancelledError:
            pass  # the client disconnected, or the server is stopping
        finally:
            self._open.pop(writer, None)
            writer.close()


async def _read(reader: asyncio.StreamReader) -> Request | None:
    try:
        head = (await reader.readuntil(b"\r\n\r\n")).decode("latin-1").split("\r\n")
    except asyncio.IncompleteReadError:
        return None
    method, target, _ = head[0].split(" ")
    headers = {
        name.lower(): value.strip()
        for name, _, value in (line.partition(":") for line in head[1:] if line)
    }
    body = await reader.readexactly(int(headers.get("content-length", "0")))
    parts = urlsplit(target)
    bucket, _, key = parts.path.lstrip("/").partition("/")
    query = {
        name: values[0] for name, values in parse_qs(parts.query, keep_blank_values=True).items()
    }
    return Request(
        method=method, target=target, bucket=bucket, key=unquote(key), query=query,
        headers=headers, body=body,
    )  # fmt: skip


def _head(request: Request, response: Response) -> bytes:
    headers = {"content-length": str(len(response.body)), **response.headers}
    lines = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
    return f"HTTP/1.1 {response.status} X\r\n{lines}\r\n".encode()
