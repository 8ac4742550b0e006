"""A reader that follows docs/internals/formats.md, and uses none of SOS's code."""

import base64
import hashlib
import hmac
import json
import struct
import zlib

import msgpack
from awscrt.checksums import crc64nvme
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

PIECE_BYTES = 4 << 20


class SpecifiedReader:
    def __init__(self, directory, passphrase):
        self._directory = directory
        config = json.loads((directory / "config").read_bytes())
        assert (config["format"], config["version"]) == ("sos-backup", 1)
        self._key, self._overhead, covered = None, 8, b""
        if encryption := config["encryption"]:
            n, r, p = (encryption[f"scrypt_{name}"] for name in "nrp")
            salt, wrapped = (base64.b64decode(encryption[name]) for name in ("salt", "wrapped_key"))
            self._key = hashlib.scrypt(
                passphrase.encode(), salt=salt, n=n, r=r, p=p, dklen=32, maxmem=1 << 28
            )
            self._key, self._overhead = self._unseal("config", 0, wrapped), 16
            covered = f"{n},{r},{p}".encode() + salt + wrapped
        assert config["checksum"] == f"{crc64nvme(covered):016x}"

    def backups(self):
        """Return the rows of each backup, oldest first."""
        backups = []
        for name in self._names("manifests"):
            rows = {}
            for run in json.loads(self._read(name))["runs"]:
                for segment in run:
                    rows.update(msgpack.unpackb(zlib.decompress(self._read(segment["name"]))))
            backups.append({key: value for key, value in rows.items() if value is not None})
        return backups

    def bodies(self):
        """Return every body by its blob id, and check that the index files match the packs."""
        pieces, packs = {}, []
        for name in self._names("packs"):
            content = (self._directory / name).read_bytes()
            start = int.from_bytes(content[-4:], "big")
            trailer = self._unseal(name, start, content[start:-4])
            packs.append([name, len(content), trailer])
            for blob, size, number, at in struct.iter_unpack(">16sQII", trailer):
                length = min(PIECE_BYTES, size - number * PIECE_BYTES) + self._overhead
                pieces[blob, number] = self._unseal(name, at, content[at : at + length])
        indexes = [msgpack.unpackb(self._read(name)) for name in self._names("indexes")]
        assert sorted(entry for index in indexes for entry in index) == packs
        bodies = {}
        for (blob, _), data in sorted(pieces.items()):
            bodies[blob] = bodies.get(blob, b"") + data
        return bodies

    def _names(self, folder):
        return sorted(f"{folder}/{path.name}" for path in self._directory.glob(f"{folder}/*"))

    def _read(self, name):
        return self._unseal(name, 0, (self._directory / name).read_bytes())

    def _unseal(self, name, offset, block):
        if self._key is None:
            covered = name.encode() + offset.to_bytes(8, "big") + block[:-8]
            assert crc64nvme(covered).to_bytes(8, "big") == block[-8:]
            return block[:-8]
        key = hmac.digest(self._key, name.encode() + b"\x01", "sha256")  # HKDF-Expand, one round
        return AESGCM(key).decrypt(offset.to_bytes(12, "big"), block, None)
