"""Chooses and authorizes the answer to a visitor in one view, and thus from one release."""

from copy import replace

from msgspec import Struct

from sos.base.errors import NotAllowed
from sos.base.limits import KEY_BYTES_MAX
from sos.catalog.rules.history.reads import bucket_at
from sos.catalog.rules.history.website_pin import document_key, pinned_snapshot, website_of
from sos.catalog.schema.buckets.website import Website
from sos.catalog.schema.model import BucketRecord, EncryptionMode
from sos.catalog.store.reading.views import View
from sos.s3.access.evaluation import Evaluator, SharedState
from sos.s3.access.kms import label_in, serves_anonymous_clients
from sos.s3.auth.caller import ANONYMOUS_CALLER
from sos.s3.errors import AccessDenied, NoSuchKey, NoSuchWebsiteConfiguration, S3Error
from sos.s3.exchange import Response
from sos.s3.http.head import RequestHead
from sos.s3.protocol.conditional import UNCONDITIONAL
from sos.s3.request_log import RequestRecord
from sos.s3.routing.operations import GetObject
from sos.s3.website.redirects import LookupFailure, add_slash, find_rule, follow_object, follow_rule
from sos.service.objects.requests import FoundObject
from sos.service.services import Services


class Release(Struct, frozen=True):
    """What a site shows. If it is pinned, ``name`` and ``bucket`` are those of the snapshot."""

    site: Website
    name: str
    bucket: BucketRecord


class Page(Struct, frozen=True):
    """An object that the visitor may read."""

    operation: GetObject
    found: FoundObject
    is_pinned: bool
    is_substitute: bool = False  # an error or fallback document
    error_status: int = 0


def no_website() -> S3Error:
    """Return the error for a missing site, which does not reveal whether the bucket exists."""
    return NoSuchWebsiteConfiguration(message="No website is served under this host name.")


class PageFinder:
    def __init__(self, services: Services, shared: SharedState) -> None:
        self._reader = services.reader
        self._lookups = services.sessions.catalog.lookups
        # As in MinIO mode, a visitor who may read a key also learns that it is missing.
        self._shared = replace(shared, minio_compat=True)
        self._position = (0, 0)
        self._releases: dict[str, Release] = {}  # valid only at ``_position``

    def choose(
        self, head: RequestHead, request: RequestRecord, view: View
    ) -> Page | Response | S3Error:
        """Return the page, the redirect or the error for a request.

        Errors are returned, because raising one would close the view that other requests share.
        """
        if (release := self.release(request.bucket, view)) is None:
            return no_website()
        site = release.site
        key = release.bucket.stored_key(request.key)

        def find(key: str) -> Page | LookupFailure:
            return self._find(view, release, release.bucket.stored_key(key) or key, head, request)

        def find_document(key: str) -> Page | S3Error:
            return find(document_key(view, release.bucket, key))

        if rule := find_rule(site, key):
            return follow_rule(rule, key, head, request.scheme)
        is_folder = not key or key.endswith("/")
        outcome = find(key + site.index_suffix if is_folder else key)
        if isinstance(outcome, Page):
            location = outcome.found.record.headers.redirect_location
            return follow_object(location) if location else outcome
        if not is_folder and isinstance(find(f"{key}/{site.index_suffix}"), Page):
            return add_slash(key, head)
        if rule := find_rule(site, key, outcome.status):
            return follow_rule(rule, key, head, request.scheme)
        falls_back = site.fallback_key and isinstance(outcome, NoSuchKey)
        if falls_back and isinstance(page := find_document(site.fallback_key), Page):
            return replace(page, is_substitute=True)
        if site.error_key and isinstance(page := find_document(site.error_key), Page):
            request.error_code = outcome.code
            return replace(page, is_substitute=True, error_status=outcome.status)
        return outcome

    def release(self, name: str, view: View) -> Release | None:
        """Return None if the bucket has no website, or lacks the pinned snapshot."""
        if view.position != self._position:
            self._position = view.position
            self._releases = {}
        if release := self._releases.get(name):
            return release
        bucket = self._lookups.bucket(view, name)
        if bucket is None or bucket.name != name:  # A snapshot's alias is not a site.
            return None
        if (site := website_of(view, bucket)) is None:
            return None
        if site.pin is None:
            self._releases[name] = Release(site, name, bucket)
        elif snapshot := pinned_snapshot(view, bucket, site.pin):
            self._releases[name] = Release(site, snapshot.alias, bucket_at(bucket, snapshot.number))
        return self._releases.get(name)

    def _find(
        self, view: View, release: Release, key: str, head: RequestHead, request: RequestRecord
    ) -> Page | LookupFailure:
        """Authorize an anonymous GetObject. The pin stands in for the right to read snapshots."""
        if len(key.encode()) > KEY_BYTES_MAX:
            return NoSuchKey(key)
        operation = GetObject(
            bucket=release.name,
            key=key,
            conditions=UNCONDITIONAL,
            overrides=(),
            shows_checksum=False,
            version_id=None,
        )
        bucket = release.bucket
        evaluator = Evaluator(self._shared, ANONYMOUS_CALLER, operation, head, request, "")
        try:
            evaluator.check_operation(view, self._lookups, bucket, evaluator.rules_of(view, bucket))
        except NotAllowed:
            return AccessDenied()
        if (record := self._lookups.take_object(view, bucket, key)) is None:
            return NoSuchKey(key)
        if record.encryption and record.encryption.mode is EncryptionMode.SSE_C:
            return AccessDenied()  # A visitor cannot send the SSE-C key.
        if label_in(record.encryption) and not serves_anonymous_clients(view, self._shared.kms_key):
            return AccessDenied()
        return Page(operation, self._reader.locate(view, record), release.site.pin is not None)
