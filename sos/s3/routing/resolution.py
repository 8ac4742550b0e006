"""Completes operations whose meaning depends on the catalog, before they are authorized.

Authorization then sees exactly the operation that runs. Nothing here grants a permission.
"""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

from sos.catalog.rules.versions import has_lock
from sos.catalog.schema.model import ALWAYS
from sos.s3.access.authorize import RequestAuthorization
from sos.s3.access.evaluation import SourceAccess
from sos.s3.access.limited_keys import allows_key
from sos.s3.access.transactions import equivalent_copy

if TYPE_CHECKING:
    from sos.catalog.store.views import View
    from sos.s3.access.authorizer import Authorizer
    from sos.s3.exchange import Exchange
    from sos.s3.routing import operations as ops
    from sos.service.catalog_client import CatalogClient


class Resolver:
    """Reads the catalog for the few requests that need it. Each method raises Unavailable."""

    def __init__(self, catalog: CatalogClient, authorizer: Authorizer) -> None:
        self._catalog = catalog
        self._authorizer = authorizer

    async def choose_source(
        self, exchange: Exchange, operation: ops.CopyObject | ops.UploadPartCopy, auth_type: str
    ) -> ops.CopyObject | ops.UploadPartCopy:
        """Return the copy with the first reading of its source that the caller can read.

        A key that the caller has no permission for counts as absent, so the answer does not
        reveal whether it exists. A key that a policy explicitly denies ends the search.
        """
        source, key = operation.source, exchange.key
        permitted = [
            replace(operation, source=each)
            for each in (source, *source.alternatives)
            if allows_key(key, each.key)
        ]

        def choose(view: View) -> ops.CopyObject | ops.UploadPartCopy:
            missing = []
            for copy in permitted:
                authorization = RequestAuthorization(
                    self._authorizer.shared, key, copy, exchange.head, exchange.client, auth_type
                )
                access = authorization.source_access(view, self._catalog.lookups)
                if access in (SourceAccess.READABLE, SourceAccess.DENIED):
                    return copy
                if access is SourceAccess.MISSING:
                    missing.append(copy)
            return missing[0] if missing else operation

        return await self._catalog.read(choose)

    async def choose_rename_source(
        self, exchange: Exchange, rename: ops.RenameObject, auth_type: str
    ) -> ops.RenameObject:
        """Return the rename with the reading of its source that a copy would choose."""
        copy = equivalent_copy(rename.bucket, rename.key, rename.source, ALWAYS, rename.acl)
        others = tuple(copy.source._replace(key=key) for key in rename.readings[1:])
        copy = replace(copy, source=copy.source._replace(alternatives=others))
        chosen = await self.choose_source(exchange, copy, auth_type)
        return replace(rename, source=chosen.source.key)

    async def drop_needless_bypass(
        self, operation: ops.DeleteObject | ops.DeleteObjects
    ) -> ops.DeleteObject | ops.DeleteObjects:
        """Return the delete without its governance bypass if the bucket has no object lock.

        If object lock is enabled in the meantime, the delete honours every retention.
        """

        def is_needed(view: View) -> bool:
            bucket = view.bucket(operation.bucket)
            return bucket is not None and has_lock(bucket)

        return replace(operation, bypasses=await self._catalog.read(is_needed))
