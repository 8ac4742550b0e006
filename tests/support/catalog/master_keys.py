"""A catalog that rotates its master key, and the two keys that it uses."""

from sos.base.crypto.key_wrapping import WrappedKey
from sos.catalog.schema.commands import AdoptMasterKey
from sos.catalog.schema.model import Encryption, EncryptionMode
from sos.catalog.schema.results import Done
from sos.catalog.schema.tables import MASTER_KEYS
from sos.catalog.store.writing.wrapped_keys import next_batch
from sos.config.master_key import MasterKeys
from tests.support.catalog.lifecycle import Harness

BOTH, ONLY_NEW = MasterKeys(f"{'ab' * 32},{'cd' * 32}"), MasterKeys("cd" * 32)
OLD, NEW = BOTH.key_ids()
UNCHANGED = Done(existed=False)


class Catalog(Harness):
    def state(self):
        with self.store.view() as view:
            return view.get(MASTER_KEYS, None)

    def batch(self):
        with self.store.view() as view:
            return next_batch(view, view.get(MASTER_KEYS, None), BOTH)

    def finish(self):
        while self.state().position is not None:
            assert self.do(self.batch()) == Done()

    def rotate(self):
        assert self.do(AdoptMasterKey(key_id=NEW, replaces=OLD)) == Done()

    def record(self, key):
        with self.store.view() as view:
            return view.object(view.bucket("bucket").bucket_id, key)

    def data_key(self, key):
        encryption = self.record(key).encryption
        return ONLY_NEW.unwrap(WrappedKey(encryption.key_id, encryption.wrapped_key))


def encrypted(data_key, key_id=OLD):
    wrapped = BOTH.wrap(key_id, data_key)
    return Encryption(EncryptionMode.SSE_S3, key_id, wrapped.ciphertext, b"s" * 16)
