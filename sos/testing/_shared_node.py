"""The single node that the fixtures share between tests."""

import gc
import os
import warnings
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final

import boto3
import pytest
from botocore.client import BaseClient
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError
from botocore.parsers import ResponseParserError

from sos.testing._cluster import Cluster
from sos.testing._node import HOST, ClusterError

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
        self._keeps_outside_buckets = False
        self._is_in_test = False

    def keep_outside_buckets(self) -> None:
        """From now on, keep the buckets that are created outside ``for_one_test``.

        Imports and fixtures of a wider scope then use the node between tests. So a test's buckets
        are removed when it ends, and no longer before the next test.

        The first call deletes the buckets that earlier tests have left, unless a test is running.
        """
        if not (self._keeps_outside_buckets or self._is_in_test):
            self._empty()
        self._keeps_outside_buckets = True

    @contextmanager
    def for_one_test(self) -> Iterator[None]:
        """Ensure that no other test sees the buckets that are created within the block."""
        kept = set()
        if self._keeps_outside_buckets:
            kept = self._bucket_names()
        else:
            self._empty()
        self._is_in_test = True
        try:
            yield
        finally:
            self._is_in_test = False
            if self._keeps_outside_buckets:
                self._remove_all_but(kept)

    def _bucket_names(self) -> set[str]:
        """List the buckets, despite any fault that a test has left behind."""
        self.cluster._resume_or_start_single_node()  # noqa: SLF001 - private to this package
        try:
            listing = self._s3.list_buckets()
        except BotoCoreError:
            self.cluster.kill(0)  # This also cancels the pending drops of responses.
            self.cluster.start(0)
            listing = self._s3.list_buckets()
        return {bucket["Name"] for bucket in listing["Buckets"]}

    def _remove_all_but(self, kept: set[str]) -> None:
        """Delete all buckets except ``kept``.

        If a deletion fails, the node is replaced by an empty one. That would lose the ``kept``
        buckets, so the test fails instead if there are any.
        """
        problems = []
        for name in self._bucket_names() - kept:
            try:
                self.cluster._delete_bucket(name)  # noqa: SLF001 - private to this package
            except ClusterError as error:
                problems.append(str(error))
        if problems and kept:
            pytest.fail(
                f"sos_s3 {problems[0]}. A new node would lack {', '.join(sorted(kept))}, so run "
                "this test on its own `sos.testing.Cluster(nodes=1)`",
                pytrace=False,
            )
        if problems:
            self.cluster._replace_single_node()  # noqa: SLF001 - private to this package

    def _empty(self) -> None:
        """Remove all buckets, or else replace the node.

        The new node has the same endpoint and keys, so a client that the application has cached
        keeps working.
        """
        try:
            for bucket in self._s3.list_buckets()["Buckets"]:
                self._remove_bucket(bucket["Name"])
        except ClientError, BotoCoreError, ResponseParserError, ClusterError:
            self.cluster._replace_single_node()  # noqa: SLF001 - private to this package

    def _remove_bucket(self, name: str) -> None:
        """Remove the bucket's policy and one page of uploads and versions, and then the bucket.

        If S3 refuses to delete the bucket, the admin API forces the deletion.

        Raises: ClusterError if a version is locked, and ClientError if there is more than a page
        of versions. The caller then replaces the node, which is faster than deleting many pages.
        """
        s3 = self._s3
        with suppress(ClientError):  # The next steps may succeed even if the policy stays.
            s3.delete_bucket_policy(Bucket=name)
        for upload in s3.list_multipart_uploads(Bucket=name).get("Uploads", []):
            s3.abort_multipart_upload(Bucket=name, Key=upload["Key"], UploadId=upload["UploadId"])
        page = s3.list_object_versions(Bucket=name)
        rows = [*page.get("Versions", []), *page.get("DeleteMarkers", [])]
        if rows:
            versions = [{"Key": row["Key"], "VersionId": row["VersionId"]} for row in rows]
            s3.delete_objects(Bucket=name, Delete={"Objects": versions, "Quiet": True})
        try:
            s3.delete_bucket(Bucket=name)
        except ClientError:
            if page["IsTruncated"]:
                raise
            self.cluster._delete_bucket(name)  # noqa: SLF001 - this also deletes snapshots

    def warn_about_earlier_clients(self) -> None:
        """Warn if boto3 clients of another S3 exist, because no variable can redirect them."""
        # ``isinstance`` would evaluate lazy proxies, such as Django's settings.
        clients = [instance for instance in gc.get_objects() if type(instance).__name__ == "S3"]
        endpoints = {
            client.meta.endpoint_url for client in clients if issubclass(type(client), BaseClient)
        }
        others = sorted(url for url in endpoints if not url.startswith(f"http://{HOST}:"))
        if not others:
            return
        warning = pytest.PytestWarning(
            f"an S3 client was created before the SOS fixtures, and still uses {others[0]}: "
            "set sos_redirect = true in pytest's configuration, or pass --sos-redirect"
        )
        try:
            warnings.warn(warning, stacklevel=1)
        except pytest.PytestWarning:  # The client may be unused, so -Werror must not fail the run.
            with warnings.catch_warnings(action="always"):
                warnings.warn(warning, stacklevel=1)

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
            "AWS_REGION": self.cluster.region,
            "AWS_DEFAULT_REGION": self.cluster.region,
            "AWS_CONFIG_FILE": os.devnull,
            "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
            "AWS_EC2_METADATA_DISABLED": "true",
            "NO_PROXY": unproxied,
            "no_proxy": unproxied,
        }.items():
            patch.setenv(name, value)
        # ``boto3.client`` uses this session, which caches the first credentials that it finds.
        patch.setattr(boto3, "DEFAULT_SESSION", None)
