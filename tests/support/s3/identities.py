"""Creates users, roles and sessions directly in the catalog of an in-process endpoint."""

import os
import time
import uuid
from copy import replace

from sos.base.crypto.key_wrapping import WrappedKey
from sos.catalog.rules.security.identity_draft import IdentityDraft
from sos.catalog.schema.model import AccessKeyRecord
from sos.catalog.schema.results import Done
from sos.catalog.schema.security.identities import IdentityKind, IdentityRecord, TokenSeal
from sos.catalog.schema.security.signers import operator_id
from sos.s3.auth.session_token import KEY_ENTROPY_BYTES, SessionClaims, SessionKind, seal_token
from tests.support.cluster.identity import policy
from tests.support.s3.raw_client import Credentials, RawClient

SEAL = TokenSeal(number=1, secret=WrappedKey("", b"s" * 32), created_ms=1)


def with_statements(record, *statements):
    return replace(record, inline_policies=(("p", policy(*statements)),) if statements else ())


class Identities:
    def __init__(self, endpoint):
        self.endpoint = endpoint
        self._clients = []
        self.change(put=[SEAL])

    def close(self):
        for client in self._clients:
            client.close()

    def change(self, put=(), delete=()):
        with self.endpoint.store.view() as view:
            draft = IdentityDraft(view)
            for record in delete:
                draft.delete(record)
            for record in put:
                draft.put(record)
            command = draft.command(operator_id(""))
        assert self.endpoint.start(self.endpoint.link.propose(command)).result(30) == Done()

    def identity(self, kind, *statements, **fields):
        name = uuid.uuid4().hex
        record = IdentityRecord(
            unique_id=name, kind=kind, account="", name=name, created_ms=1, **fields
        )
        record = with_statements(record, *statements)
        self.change(put=[record])
        return record

    def key(self, **fields):
        name = uuid.uuid4().hex
        record = AccessKeyRecord(
            access_key=name, secret_key=name[::-1], root=False, enabled=True, created_ms=1, **fields
        )
        self.change(put=[record])
        return record

    def user(self, *statements):
        """Return a client of a new user with these statements."""
        user = self.identity(IdentityKind.USER, *statements)
        return self.client(self.key(user=user.unique_id))

    def session(self, parent_key="", kind=SessionKind.KEY, life_s=3600, **claims):
        """Return a client with new temporary credentials."""
        if parent_key:
            with self.endpoint.store.view() as view:
                claims["parent_incarnation"] = view.access_key(parent_key).incarnation
        now_ms = int(time.time() * 1000)
        session = SessionClaims(
            kind=kind,
            account="",
            issued_ms=now_ms,
            expires_ms=now_ms + life_s * 1000,
            parent_key=parent_key,
            **claims,
        )
        issued = seal_token(session, SEAL.secret.ciphertext, os.urandom(KEY_ENTROPY_BYTES))
        return self.client(issued, issued.session_token)

    def client(self, key, token=""):
        credentials = Credentials(access_key=key.access_key, secret_key=key.secret_key, token=token)
        self._clients.append(RawClient(self.endpoint.host, self.endpoint.port, credentials))
        return self._clients[-1]
