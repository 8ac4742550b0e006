"""Sample files of MinIO's system folder: users, service accounts, settings and bucket metadata."""

import base64
import json

import msgspec

from sos.base.errors import SosError
from sos.tools.movers.importer.minio.minio_system import SystemFiles

DAMAGED = SosError("damaged")
KEY = {"secretKey": "the-secret", "status": "on", "expiration": "0001-01-01T00:00:00Z"}
OF_ANN = "iam/service-accounts/of-ann/identity.json"
ANN = {"ann", "of-ann"}
EVERYONE = {*ANN, "bob", "of-root"}


def account(parent="ann", claims=None, **fields):
    claims = {"parent": parent, "sa-policy": "inherited-policy", **(claims or {})}
    payload = base64.urlsafe_b64encode(json.dumps(claims).encode()).decode().rstrip("=")
    return {"credentials": KEY | {"parentUser": parent, "sessionToken": f"a.{payload}.c"} | fields}


def config(subsystem, key, value, target="_"):
    return {subsystem: {target: [{"key": key, "value": value}]}}


FILES = {
    "iam/users/ann/identity.json": {"credentials": KEY},
    "iam/users/bob/identity.json": {"credentials": KEY},
    "iam/groups/team/members.json": {"status": "enabled", "members": ["ann"]},
    "iam/policydb/groups/team.json": {"policy": "readwrite"},
    "iam/service-accounts/of-root/identity.json": account("root"),
    OF_ANN: account(),
}


def system(files, folder="config/"):
    files = {folder + path: content for path, content in files.items()}

    def read(path):
        if (content := files.get(path)) is DAMAGED:
            raise DAMAGED
        return json.dumps(content).encode() if isinstance(content, dict) else content

    return SystemFiles(read=read, list=lambda start: [p for p in files if p.startswith(start)])


def bucket(**fields):
    return b"\1\0\1\0" + msgspec.msgpack.encode(fields)


def stored_config(stored):
    found = {}
    for (subsystem, name), values in stored.items():
        pairs = [{"key": key, "value": text} for key, text in values.items()]
        found.setdefault(subsystem, {})[name] = pairs
    return {"config.json": found}
