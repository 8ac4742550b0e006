"""A FUSE server for disk images in memory, whose reads and writes can fail or hang.

The argument is the descriptor of /dev/fuse. Each line of input is ``NUMBER SIZE CONDITION``, and
creates or changes the image with that number as its name. The reply counts the image's open files,
and the requests that have failed or hung. The structures are those of fuse(4).
"""

import errno
import mmap
import os
import select
import stat
import struct
import sys
from contextlib import suppress
from dataclasses import dataclass, field

LOOKUP, FORGET, GETATTR, OPEN, READ, WRITE, STATFS, RELEASE = 1, 2, 3, 14, 15, 16, 17, 18
FSYNC, INIT, INTERRUPT, BATCH_FORGET, FALLOCATE = 20, 26, 36, 42, 43
HEADER = struct.Struct("<4xIQQ16x")  # operation, request id, inode
ROOT = 1  # The inode of an image is its number plus this.
WRITE_BYTES_MAX = 1 << 20
BIG_WRITES, MAX_PAGES, DIRECT_IO = 1 << 5, 1 << 22, 1
PUNCH_HOLE, ZERO_RANGE = 2, 16
VALID_S = 86_400


@dataclass
class Image:
    data: mmap.mmap
    condition: str = "working"
    open_files: int = 0
    hits: int = 0
    held: list[bytes] = field(default_factory=list)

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
            if sys.stdin not in select.select(sources, [], [])[0]:
                with suppress(BlockingIOError):  # A killed caller withdraws its request.
                    self.handle(buffer[: os.readv(self.device, [buffer])])
            elif line := sys.stdin.readline():
                self.control(*line.split())
                sources = [sys.stdin, self.device]
            else:
                return

    def control(self, number, size_bytes, condition):
        inode = ROOT + int(number)
        if inode not in self.images:
            self.images[inode] = Image(mmap.mmap(-1, int(size_bytes)))
        image = self.images[inode]
        if condition != image.condition:
            held, image.held, image.condition, image.hits = image.held, [], condition, 0
            for request in held:
                self.handle(request)
        os.write(sys.stdout.fileno(), b"%d %d\n" % (image.open_files, image.hits))

    def handle(self, request):
        operation, request_id, inode = HEADER.unpack_from(request)
        image, body = self.images.get(inode), request[HEADER.size :]
        if operation in (FORGET, BATCH_FORGET, INTERRUPT):
            return
        if operation not in (READ, WRITE, FSYNC, FALLOCATE):
            self.reply(request_id, self.describe(operation, inode, body))
        elif image.condition == "working":
            self.reply(request_id, transfer(image, operation, body))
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
            flags, pages = BIG_WRITES | MAX_PAGES, WRITE_BYTES_MAX // mmap.PAGESIZE
            return struct.pack("<II4xI4xI4xH34x", 7, 31, flags, WRITE_BYTES_MAX, pages)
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
