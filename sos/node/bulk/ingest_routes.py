"""The bulk routes through which `sos import` and `sos restore --bucket` write.

``sos.tools.transfer.ingest_client`` is the client. A request holds up to ``CHANGES_MAX`` changes of
one bucket, and its response holds the outcome of each.
"""

from collections.abc import Awaitable
from functools import partial
from typing import Final

from sos.admin.bulk.server import BulkCall, BulkHandler, BulkServer
from sos.base.errors import Conflict, FeatureNotEnabled, NotFound, StorageFull
from sos.base.limits import INLINE_BYTES_MAX, KEY_BYTES_MAX
from sos.catalog.rules.security.stored_policies import identity_policies
from sos.catalog.schema.buckets.bucket_aspects import IMPORTED_SETTINGS
from sos.catalog.schema.buckets.protection import BucketProtection
from sos.catalog.schema.commands import RecordConversion
from sos.catalog.schema.fields import bucket_name
from sos.catalog.schema.model import (
    AccessKeyId,
    AccountId,
    BucketRecord,
    BucketSetting,
    VersionNumber,
)
from sos.catalog.schema.results import VersionPosition
from sos.catalog.schema.security.condition_keys import EXISTING_TAG_PREFIX
from sos.catalog.schema.security.signers import operator_id
from sos.catalog.store.reading.views import View
from sos.node.bulk.changes import BodyStream, changes_of, invalid, run_audited
from sos.s3.access.buckets.acl import CANNED
from sos.s3.access.policy.binding import find_account
from sos.s3.errors import S3Error
from sos.s3.imports import BucketImports, check_revision, check_target, check_version
from sos.s3.protection.carrying import carry
from sos.s3.protection.description import describe
from sos.s3.protocol.version_ids import version_ids
from sos.service.catalog_access.session import CatalogSession
from sos.service.ingest.bodies import sha256_of
from sos.service.ingest.messages import (
    ImportedVersion,
    NewBucket,
    NewVersion,
    Outcome,
    Revision,
    Setting,
    decode,
    encode,
)
from sos.service.ingest.operator import OperatorAuthorization
from sos.service.ingest.outcomes import ChangeRefused, outcome_of
from sos.service.objects.requests import ObjectRef
from sos.service.services import Services

_TAG_CONDITION: Final = EXISTING_TAG_PREFIX.removesuffix("/")  # JSON may escape the slash.


class IngestRoutes:
    """Decodes and validates the requests, and runs their changes."""

    def __init__(self, services: Services, buckets: BucketImports) -> None:
        self._sessions = services.sessions
        self._ingest = services.ingest
        self._reader = services.reader
        self._buckets = buckets
        self._settings = services.buckets

    def serve(self, server: BulkServer) -> None:
        """Register the routes."""
        handlers: dict[str, BulkHandler] = {
            "find_bucket": self._find_bucket,
            "create_bucket": self._create_bucket,
            "put_setting": partial(self._put_setting, is_carried=False),
            "put_carried_setting": partial(self._put_setting, is_carried=True),
            "delete_setting": self._delete_setting,
            "record_conversion": self._record_conversion,
            "protection": self._protection,
            "carry": self._carry,
            "carry_for_new": self._carry_for_new,
            "has_tag_conditions": self._has_tag_conditions,
            "list": partial(self._list, with_acls=False),
            "list_with_acls": partial(self._list, with_acls=True),
            "version_ids": self._version_ids,
            "sha256": self._sha256,
            "store": self._store,
            "revise": self._revise,
            "put_acl": self._put_acl,
            "delete": self._delete,
        }
        for name, handler in handlers.items():
            server.add_route(f"ingest.{name}", partial(_with_final_errors, handler))

    # --- buckets ----------------------------------------------------------------------------------
    async def _find_bucket(self, call: BulkCall) -> None:
        (name,) = call.arguments
        found = await self._buckets.find(self._sessions.internal(), bucket_name(name))
        await call.send_message([encode(found)])

    async def _create_bucket(self, call: BulkCall) -> None:
        (data,) = call.arguments
        new = decode(NewBucket, data)
        creating = self._buckets.create(self._session(bucket_name(new.name)), new)
        await _change_bucket(call, creating, bucket=new.name)

    async def _put_setting(self, call: BulkCall, *, is_carried: bool) -> None:
        name, data, replaces = call.arguments
        session = self._session(bucket_name(name))
        setting = decode(Setting, data)
        storing = self._buckets.put_setting(
            session, name, setting, replaces=replaces is True, is_carried=is_carried
        )
        await _change_bucket(call, storing, bucket=name, setting=setting.setting.name.lower())

    async def _delete_setting(self, call: BulkCall) -> None:
        _, number = call.arguments
        setting = BucketSetting(number)
        if setting not in IMPORTED_SETTINGS:
            raise ValueError("this setting cannot be imported")
        session, bucket = await self._open(call)

        async def delete() -> Outcome:
            operator = operator_id(bucket.owner)
            return outcome_of(
                await self._settings.put_setting(session, operator, bucket.name, setting, None)
            )

        await _change_bucket(call, delete(), bucket=bucket.name, setting=setting.name.lower())

    async def _record_conversion(self, call: BulkCall) -> None:
        (name,) = call.arguments
        session = self._session(bucket_name(name))

        async def record() -> Outcome:
            return outcome_of(await session.propose(RecordConversion(bucket=name)))

        await _change_bucket(call, record(), bucket=name)

    async def _protection(self, call: BulkCall) -> None:
        session, bucket = await self._open(call)
        await call.send_message([await session.read(lambda view: describe(view, bucket).pack())])

    async def _carry(self, call: BulkCall) -> None:
        _, bucket = await self._open(call)
        await self._send_carried(call, bucket.owner)

    async def _carry_for_new(self, call: BulkCall) -> None:
        """Like ``_carry``, for a bucket that a dry run does not create."""
        *_, owner = call.arguments
        account = await self._sessions.internal().read(lambda view: find_account(view, str(owner)))
        if account is None:
            raise NotFound(f"the account {owner} does not exist")
        await self._send_carried(call, account)

    async def _send_carried(self, call: BulkCall, owner: AccountId) -> None:
        name, data, allows_namesakes, *_ = call.arguments
        source = BucketProtection.unpack(data)
        session = self._sessions.internal()
        carried = await session.read(
            lambda view: carry(
                view,
                source,
                bucket=bucket_name(name),
                owner=owner,
                allows_namesakes=allows_namesakes is True,
            )
        )
        await call.send_message([carried.pack()])

    async def _has_tag_conditions(self, call: BulkCall) -> None:
        """Answer whether the policy of an identity or a key depends on the tags of objects."""

        def query(view: View) -> bool:
            policies = identity_policies(view, _TAG_CONDITION)
            return any(_TAG_CONDITION in policy.text.lower() for policy in policies)

        await call.send_message([bytes([await self._sessions.internal().read(query)])])

    def _session(self, bucket: str) -> CatalogSession:
        return self._sessions.for_request(OperatorAuthorization(bucket))

    async def _open(self, call: BulkCall) -> tuple[CatalogSession, BucketRecord]:
        """Find the bucket that the first argument names. Raises: NotFound."""
        name, *_ = call.arguments
        session = self._session(bucket_name(name))
        bucket = await session.read(lambda view: view.bucket(name))
        if bucket is None:
            raise NotFound(f"the bucket {name} does not exist")
        return session, bucket

    # --- versions ---------------------------------------------------------------------------------
    async def _list(self, call: BulkCall, *, with_acls: bool) -> None:
        _, prefix, after = call.arguments
        if not isinstance(prefix, str) or len(prefix.encode()) > KEY_BYTES_MAX:
            raise ValueError(f"a prefix has at most {KEY_BYTES_MAX} bytes")
        start = None if after is None else decode(VersionPosition, after)
        session, bucket = await self._open(call)
        listed, end = await self._ingest.list_versions(
            session, bucket, prefix, start, with_acls=with_acls
        )
        await call.send_message([[encode(version) for version in listed], end and encode(end)])

    async def _version_ids(self, call: BulkCall) -> None:
        (versions,) = call.arguments
        if not all(isinstance(version, int) and version >= 0 for version in versions):
            raise ValueError("invalid version number")
        secret = await self._sessions.internal().read(lambda view: view.formation().token_secret)
        await call.send_message([" ".join(version_ids(secret, versions)).encode()])

    async def _sha256(self, call: BulkCall) -> None:
        _, key, version = call.arguments
        if not isinstance(key, str) or not 0 < len(key.encode()) <= KEY_BYTES_MAX:
            raise ValueError(f"a key has 1 to {KEY_BYTES_MAX} bytes")
        if not isinstance(version, int) or version < 0:
            raise ValueError("invalid version number")
        session, bucket = await self._open(call)
        target = ObjectRef(AccessKeyId(call.access_key), bucket.name, key, VersionNumber(version))
        try:
            digest = await sha256_of(self._reader, session, target)
        except ChangeRefused as refusal:
            await call.send_message([None, str(refusal)])
        else:
            await call.send_message([digest, ""])

    async def _store(self, call: BulkCall) -> None:
        session, bucket = await self._open(call)
        last_inline = None  # The key and the origin of the previous version, if it is inline.
        async with changes_of(call, bucket.name) as changes:
            while (message := await call.receive()) is not None:
                data, body = message
                if (version := changes.validate(NewVersion, data, check_version)) is not None:
                    store = partial(self._ingest.store, session, bucket, version)
                    # Blobs become durable in any order, and would often be written twice.
                    is_inline = body is not None and version.size_bytes <= INLINE_BYTES_MAX
                    overlaps = is_inline and last_inline == (version.key, version.follows)
                    last_inline = (version.key, version.origin) if is_inline else None
                    await changes.start_with_body(version.key, body, store, overlaps=overlaps)
                elif body is None:
                    await BodyStream(call).discard()

    async def _revise(self, call: BulkCall) -> None:
        session, bucket = await self._open(call)
        async with changes_of(call, bucket.name) as changes:
            while (message := await call.receive()) is not None:
                (data,) = message
                if (revision := changes.validate(Revision, data, check_revision)) is not None:
                    revise = partial(self._ingest.revise, session, bucket.name, revision)
                    await changes.start(revision.target.key, revise)

    async def _put_acl(self, call: BulkCall) -> None:
        _, data, acl = call.arguments
        target = decode(ImportedVersion, data)
        check_target(target)
        if acl not in ("", *CANNED):
            raise ValueError("the ACL is not a canned ACL")
        session, bucket = await self._open(call)
        storing = self._ingest.put_acl(session, bucket, target, acl)
        await _change_bucket(call, storing, bucket=bucket.name, key=target.key, acl=acl)

    async def _delete(self, call: BulkCall) -> None:
        session, bucket = await self._open(call)
        async with changes_of(call, bucket.name) as changes:
            while (message := await call.receive()) is not None:
                (data,) = message
                if (target := changes.validate(ImportedVersion, data, check_target)) is not None:
                    delete = partial(self._ingest.delete, session, bucket.name, target)
                    await changes.start(target.key, delete)


async def _with_final_errors(handler: BulkHandler, call: BulkCall) -> None:
    """Run a handler. An error that only an operator can fix becomes a Conflict, which is final."""
    try:
        await handler(call)
    except (FeatureNotEnabled, StorageFull) as error:
        raise Conflict(f"cannot import: {error}") from error


async def _change_bucket(call: BulkCall, change: Awaitable[Outcome], **subject: str) -> None:
    outcome = await run_audited(call, subject, partial(_or_invalid, change))
    await call.send_message([encode(outcome)])


async def _or_invalid(change: Awaitable[Outcome]) -> Outcome:
    try:
        return await change
    except (ValueError, S3Error) as error:
        return invalid(error)
