"""Catalogs in which a test changes identities and binds bucket policies to them."""

from copy import replace

from sos.catalog.rules.security.identity_draft import IdentityDraft
from sos.catalog.rules.security.identity_reader import IdentityReader, identity_state
from sos.catalog.schema.commands import PutBucketSetting
from sos.catalog.schema.model import BucketSetting
from sos.catalog.schema.results import Done
from sos.catalog.schema.security.signers import identity_id, operator_id
from sos.s3.access.policy.binding import bind_principals
from sos.s3.access.policy.parser import parse_bucket_policy
from sos.s3.access.policy.text import normalize_policy
from sos.s3.access.reports.explain import explain
from sos.s3.protection.description import describe
from tests.support.catalog.master_keys import Catalog
from tests.support.samples.catalog import ROOT, inline_body, put
from tests.support.samples.identities import KEY, ROLE, USER


class Identities(Catalog):
    def draft(self, *stored, deleted=(), read=None):
        with self.store.view() as view:
            draft = IdentityDraft(view)
            if read is not None:
                read(draft)
            for record in deleted:
                draft.delete(record)
            for record in stored:
                draft.put(record)
            return draft.command(operator_id(""))

    def change(self, *stored, deleted=()):
        assert self.do(self.draft(*stored, deleted=deleted)) == Done()

    def read(self, query):
        with self.store.view() as view:
            return query(IdentityReader(view))

    def signer(self, access_key=KEY.access_key):
        with self.store.view() as view:
            reader = IdentityReader(view)
            identities = [reader.identity(record.unique_id) for record in (USER, ROLE)]
            key = access_key and reader.access_key(access_key)
            return identity_id("", key, identities, identity_state(view).epoch)

    def write_as(self, signer, number=1):
        return self.do(replace(put("key", inline_body(number)), access_key=signer))


class Policies(Identities):
    def call(self, function, *arguments, **options):
        with self.store.view() as view:
            return function(view, *arguments, **options)

    def put_policy(self, text):
        data = normalize_policy(text, "bucket", minio_compat=False)
        stored = self.call(bind_principals, data, parse_bucket_policy(data, "bucket"))
        self.do(
            PutBucketSetting(
                access_key=ROOT, bucket="bucket", setting=BucketSetting.POLICY, document=stored
            )
        )
        return stored

    def protection(self):
        return self.call(lambda view: describe(view, view.bucket("bucket")))

    def explain(self, record, action="s3:GetObject", resource="bucket/k", context=()):
        return self.call(explain, record, action, resource, dict(context), now_ms=1)
