"""The buckets and issuers that MinIO's variables and data directory ask for."""

import json
import os
import re
import string
from pathlib import Path
from typing import Final
from urllib.parse import quote

from sos.base.names.bucket_names import check_bucket_name
from sos.base.text.text_input import split_list
from sos.cli.minio_variables import Variables
from sos.cluster.bootstrap.identity import OWN_FOLDERS
from sos.config.drive_paths import has_store
from sos.config.model import DeclaredIssuer
from sos.host.filesystem import lookup

# The actions on the bucket and on its objects that `mc anonymous set` allows to everyone.
_DOWNLOAD: Final = (["ListBucket"], ["GetObject"])
_UPLOAD: Final = (
    ["ListBucketMultipartUploads"],
    ["AbortMultipartUpload", "DeleteObject", "ListMultipartUploadParts", "PutObject"],
)
_GRANTS: Final = {
    "download": _DOWNLOAD,
    "upload": _UPLOAD,
    "public": (_DOWNLOAD[0] + _UPLOAD[0], _DOWNLOAD[1] + _UPLOAD[1]),
}


def default_buckets(variables: Variables) -> dict[str, str]:
    """Return the policy, or "", of each bucket in MINIO_DEFAULT_BUCKETS."""
    policies = {}
    for item in split_list(variables.take("DEFAULT_BUCKETS").strip("\"'").replace(";", ",")):
        name, _, access = item.partition(":")
        try:
            check_bucket_name(name)
            policies[name] = _anonymous_policy(name, access)
        except ValueError as error:
            variables.ignore(f"DEFAULT_BUCKETS {item!r}", str(error))
            continue
        if access == "public":
            variables.warnings.append(
                f"MINIO_DEFAULT_BUCKETS: {item} lets anyone write and delete objects; "
                f"{name}:download allows only reading"
            )
    return policies


def _anonymous_policy(bucket: str, access: str) -> str:
    if access in ("", "none", "private"):
        return ""
    if access not in _GRANTS:
        raise ValueError("expected none, download, upload or public after the colon")
    on_bucket, on_objects = _GRANTS[access]
    grants = {bucket: ["GetBucketLocation", *on_bucket], f"{bucket}/*": on_objects}
    statements = [
        {
            "Effect": "Allow",
            "Principal": {"AWS": ["*"]},
            "Action": [f"s3:{action}" for action in actions],
            "Resource": [f"arn:aws:s3:::{resource}"],
        }
        for resource, actions in grants.items()
    ]
    return json.dumps({"Version": "2012-10-17", "Statement": statements})


def reserved_folders(data: str) -> list[str]:
    """Return the empty folders that ask for a bucket, but that a new store will take over."""
    folders = [] if has_store(data) else [Path(data, name) for name in OWN_FOLDERS]
    return [
        folder.name
        for folder in folders
        if os.path.isdir(folder) and not any(lookup.glob(folder, "*"))
    ]


def encoded_url(text: str) -> str:
    """Percent-encode the spaces and the non-ASCII characters of a URL."""
    return quote(os.fsencode(text.strip()), safe=string.punctuation)


def issuers(variables: Variables) -> tuple[DeclaredIssuer, ...]:
    """Return the enabled issuers. A mistake only warns, because S3 works without sign-on."""
    start = "IDENTITY_OPENID_CONFIG_URL"
    declared: dict[str, DeclaredIssuer] = {}
    for name in [name for name in variables.unused if re.fullmatch(f"{start}(_.+)?", name)]:
        if (issuer := _issuer(variables, name.removeprefix(start))) is None:
            continue
        if not issuer.client_id or issuer.config_url in declared:
            variables.drop(f"MINIO_{name} is ignored: an issuer needs one CLIENT_ID")
            continue
        if issuer.config_url.startswith("http://"):
            variables.warnings.append(
                f"MINIO_{name} has no HTTPS: whoever can alter that traffic can sign in as anyone"
            )
        declared[issuer.config_url] = issuer
    return tuple(declared.values())


def _issuer(variables: Variables, suffix: str) -> DeclaredIssuer | None:
    def take(name: str) -> str:
        return variables.take(f"IDENTITY_OPENID_{name}{suffix}").strip("\"' ")

    take("CLAIM_USERINFO")  # SOS always asks for a claim that the token lacks.
    issuer = DeclaredIssuer(
        config_url=take("CONFIG_URL"),
        client_id=take("CLIENT_ID"),
        client_secret=variables.take(f"IDENTITY_OPENID_CLIENT_SECRET{suffix}"),
        scopes=tuple(take("SCOPES").replace(",", " ").split()),
        policy_claim=take("CLAIM_PREFIX") + (take("CLAIM_NAME") or "policy"),
        role_policies=tuple(split_list(take("ROLE_POLICY"))),
        display_name=take("DISPLAY_NAME"),
    )
    is_enabled = variables.switch(f"IDENTITY_OPENID_ENABLE{suffix}", is_strict=False)
    return None if is_enabled is False else issuer
