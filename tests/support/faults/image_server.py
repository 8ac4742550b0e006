"""A FUSE server for disk images in memory, whose reads and writes can be slow, fail or hang.

The argument is the descriptor of /dev/fuse. Each line of input has the arguments of
``Server.control`` as JSON, and creates or changes the image with that number as its name. The reply
counts the image's open files, the requests that have failed or hung, and the work of its modelled
disk. The structures are those of fuse(4).
"""

import errno
import json
import mmap
import os
import select
import stat
import struct
import sys
import time
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial

from tests.support.faults.hard_disk import HardDisk, Request

LOOKUP, FORGET, GETATTR, OPEN, READ, WRITE, STATFS, RELEASE = 1, 2, 3, 14, 15, 16, 17, 18
FSYNC, INIT, INTERRUPT, BATCH_FORGET, FALLOCATE = 20, 26, 36, 42, 43
HEADER = struct.Struct("<4xIQQ16x")  # operation, request id, inode
ROOT = 1  # The inode of an image is its number plus this.
WRITE_BYTES_MAX = 1 << 20
BIG_WRITES, MAX_PAGES, DIRECT_IO = 1 << 5, 1 << 22, 1
PUNCH_HOLE, ZERO_RANGE = 2, 16
VALID_S = 86_400
ASYNC_DIRECT_IO = 1 << 15
REQUESTS_MAX = 4096  # In flight for all images. A hung image must not use them up.
MAP_NORESERVE = 0x4000
DISK_REQUESTS = {READ: "read", WRITE: "write", FSYNC: "flush"}


@dataclass
class Image:
    data: mmap.mmap
    condition: str = "working"
    open_files: int = 0
    hits: int = 0
    held: list[bytes] = field(default_factory=list)
    disk: HardDisk = field(default_factory=HardDisk)

    def zero(self, offset, length):
        if offset % mmap.PAGESIZE or length % mmap.PAGESIZE:
            self.data[offset : offset + length] = bytes(length)
        else:
            self.data.madvise(mmap.MADV_REMOVE, offset, length)


class Server:
    def __init__(self, device):
        self.device, self.images = device, {}

    def run(self):
        buffer = memoryview(bytearray(WRITE_BYTES_MAX + mmap.PAGESIZE))
        sources = [sys.stdin]  # The device is mounted by the time of the first line.
        os.set_blocking(self.device, False)
        while True:
            if sys.stdin not in select.select(sources, [], [], self.advance_disks())[0]:
                with suppress(BlockingIOError):  # A killed caller withdraws its request.
                    self.handle(buffer[: os.readv(self.device, [buffer])])
            elif line := sys.stdin.readline():
                self.control(**json.loads(line))
                sources = [sys.stdin, self.device]
            else:
                return

    def advance_disks(self):
        """Send the delayed replies that are due. Return the seconds until the next, or None."""
        times = [image.disk.advance(time.monotonic()) for image in self.images.values()]
        return min((max(due_s - time.monotonic(), 0) for due_s in times if due_s), default=None)

    def control(self, number, **changes):
        inode = ROOT + number
        if inode not in self.images:
            flags = mmap.MAP_SHARED | MAP_NORESERVE
            self.images[inode] = Image(mmap.mmap(-1, changes["size_bytes"], flags))
        image = self.images[inode]
        image.disk.flush_s = changes.get("flush_s", image.disk.flush_s)
        condition = changes.get("condition", image.condition)
        if condition != image.condition:
            held, image.held, image.condition, image.hits = image.held, [], condition, 0
            for request in held:
                self.handle(request)
        counts = {"open_files": image.open_files, "hits": image.hits, "usage": image.disk.usage}
        os.write(sys.stdout.fileno(), json.dumps(counts).encode() + b"\n")

    def handle(self, request):
        operation, request_id, inode = HEADER.unpack_from(request)
        image, body = self.images.get(inode), request[HEADER.size :]
        if operation in (FORGET, BATCH_FORGET, INTERRUPT):
            return
        if operation not in (READ, WRITE, FSYNC, FALLOCATE):
            self.reply(request_id, self.describe(operation, inode, body))
        elif image.condition == "working":
            complete = partial(self.reply, request_id, transfer(image, operation, body))
            if image.disk.flush_s is None or operation not in DISK_REQUESTS:
                complete()
            else:
                span = (0, 0) if operation == FSYNC else struct.unpack_from("<8xQI", body)
                kind = DISK_REQUESTS[operation]
                image.disk.submit(Request(kind, *span, time.monotonic(), complete))
        else:
            image.hits += 1
            if image.condition == "hung":
                image.held.append(bytes(request))
            else:
                self.reply(request_id, errno.EIO)

    def reply(self, request_id, result):
        """Send a body, or an error number."""
        error, body = (result, b"") if isinstance(result, int) else (0, result)
        with suppress(FileNotFoundError):  # The caller was killed.
            os.writev(self.device, [struct.pack("<IiQ", 16 + len(body), -error, request_id), body])

    def describe(self, operation, inode, body):
        if operation == INIT:
            flags = BIG_WRITES | MAX_PAGES | ASYNC_DIRECT_IO
            limits = (REQUESTS_MAX, REQUESTS_MAX, WRITE_BYTES_MAX, WRITE_BYTES_MAX // mmap.PAGESIZE)
            return struct.pack("<II4xIHHI4xH34x", 7, 31, flags, *limits)
        if operation == LOOKUP:
            name = bytes(body[:-1])
            if not name.isdigit() or (inode := ROOT + int(name)) not in self.images:
                return errno.ENOENT
            return struct.pack("<Q8xQQ8x", inode, VALID_S, VALID_S) + self.attributes(inode)
        if operation == GETATTR:
            return struct.pack("<Q8x", VALID_S) + self.attributes(inode)
        if operation == OPEN:
            self.images[inode].open_files += 1
            return struct.pack("<8xI4x", DIRECT_IO)
        if operation == RELEASE:
            self.images[inode].open_files -= 1
            return b""
        return struct.pack("<40xIII28x", 4096, 255, 4096) if operation == STATFS else errno.ENOSYS

    def attributes(self, inode):
        image = self.images.get(inode)
        size_bytes, kind = (len(image.data), stat.S_IFREG) if image else (0, stat.S_IFDIR)
        return struct.pack("<QQ44xII20x", inode, size_bytes, kind | 0o700, 1)


def transfer(image, operation, body):
    if operation == READ:
        offset, length = struct.unpack_from("<8xQI", body)
        return memoryview(image.data)[offset : offset + length]
    if operation == WRITE:
        offset, length = struct.unpack_from("<8xQI", body)
        image.data[offset : offset + length] = body[-length:]
        return struct.pack("<I4x", length)
    if operation == FALLOCATE:
        offset, length, mode = struct.unpack_from("<8xQQI", body)
        if mode & (PUNCH_HOLE | ZERO_RANGE):
            image.zero(offset, length)
    return b""


if __name__ == "__main__":
    os.write(sys.stdout.fileno(), b"started\n")
    Server(int(sys.argv[1])).run()
