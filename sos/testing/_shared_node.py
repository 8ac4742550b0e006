"""The single node that the ``sos_s3`` fixture shares between tests."""

from __future__ import annotations

import os
from contextlib import suppress
from typing import Final

import boto3
import pytest
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError
from botocore.parsers import ResponseParserError

from sos.testing._cluster import DEFAULT_REGION, Cluster
from sos.testing._node import HOST

# These would send an SDK to another endpoint or give it other credentials. Other AWS_* variables
# stay, because applications define their own, such as the name of a bucket.
_CONFLICTING_VARIABLES: Final = (
    "AWS_CREDENTIAL_EXPIRATION",
    "AWS_DEFAULT_PROFILE",
    "AWS_DEFAULTS_MODE",
    "AWS_IGNORE_CONFIGURED_ENDPOINT_URLS",
    "AWS_PROFILE",
    "AWS_SECURITY_TOKEN",
    "AWS_SESSION_TOKEN",
    "AWS_USE_DUALSTACK_ENDPOINT",
    "AWS_USE_FIPS_ENDPOINT",
)


class SharedNode:
    """Prepares a running cluster of one node for each test."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self._s3 = cluster.client(config=Config(retries={"total_max_attempts": 1}, read_timeout=10))

    def empty(self) -> None:
        """Remove all buckets, or else replace the node.

        The new node has the same endpoint and keys, so a client that the application has cached
        keeps working.
        """
        try:
            for bucket in self._s3.list_buckets()["Buckets"]:
                self._remove_bucket(bucket["Name"])
        except (ClientError, BotoCoreError, ResponseParserError):
            self.cluster._replace_single_node()  # noqa: SLF001 - private to this package

    def _remove_bucket(self, name: str) -> None:
        """Remove one page of uploads and versions, and then the bucket.

        The last step fails if versions are locked, or if there are more than a page of them, when
        replacing the node is faster anyway.
        """
        s3 = self._s3
        with suppress(ClientError):  # A policy that stays may still allow the rest.
            s3.delete_bucket_policy(Bucket=name)
        for upload in s3.list_multipart_uploads(Bucket=name).get("Uploads", []):
            s3.abort_multipart_upload(Bucket=name, Key=upload["Key"], UploadId=upload["UploadId"])
        page = s3.list_object_versions(Bucket=name)
        rows = [*page.get("Versions", []), *page.get("DeleteMarkers", [])]
        if rows:
            versions = [{"Key": row["Key"], "VersionId": row["VersionId"]} for row in rows]
            s3.delete_objects(Bucket=name, Delete={"Objects": versions, "Quiet": True})
        s3.delete_bucket(Bucket=name)

    def redirect_sdks(self, patch: pytest.MonkeyPatch) -> None:
        """Point AWS SDKs, in this process and its children, at the node."""
        for name in _CONFLICTING_VARIABLES:
            patch.delenv(name, raising=False)
        unproxied = os.environ.get("no_proxy") or os.environ.get("NO_PROXY", "")
        if unproxied != "*":
            unproxied = f"{unproxied},{HOST}".lstrip(",")
        (endpoint,) = self.cluster.endpoints
        for name, value in {
            "AWS_ENDPOINT_URL": endpoint,
            "AWS_ENDPOINT_URL_S3": endpoint,
            "AWS_ACCESS_KEY_ID": self.cluster.access_key,
            "AWS_SECRET_ACCESS_KEY": self.cluster.secret_key,
            "AWS_REGION": DEFAULT_REGION,
            "AWS_DEFAULT_REGION": DEFAULT_REGION,
            "AWS_CONFIG_FILE": os.devnull,
            "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
            "AWS_EC2_METADATA_DISABLED": "true",
            "NO_PROXY": unproxied,
            "no_proxy": unproxied,
        }.items():
            patch.setenv(name, value)
        # ``boto3.client`` uses this session, which caches the first credentials that it finds.
        patch.setattr(boto3, "DEFAULT_SESSION", None)
