"""A second account in an in-process endpoint, and a bucket with a client for each account."""

import itertools
import json
from collections.abc import Mapping

from sos.catalog.schema.commands import CreateAccessKey, CreateAccount
from sos.catalog.schema.model import AccessKeyId, AccountId, account_number
from tests.support.s3.endpoint import Endpoint
from tests.support.s3.raw_client import Credentials, RawClient, RawResponse

GUEST = Credentials(access_key="GUEST", secret_key="guest")
ACCOUNT = AccountId("0b" * 32)
OWNED_BY_WRITERS = (
    b"<OwnershipControls><Rule><ObjectOwnership>ObjectWriter</ObjectOwnership>"
    b"</Rule></OwnershipControls>"
)
_NUMBERS = itertools.count(1)


def add_guest(endpoint: Endpoint) -> None:
    """Create a second account with an access key."""
    key = AccessKeyId(GUEST.access_key)
    for command in (
        CreateAccount(account=ACCOUNT, name="guests", created_ms=1),
        CreateAccessKey(access_key=key, secret_key="guest", created_ms=1, account=ACCOUNT),
    ):
        endpoint.start(endpoint.link.propose(command)).result(10)


class Bucket:
    """A new bucket, with a client for its ``owner`` and one for a ``guest`` of another account."""

    def __init__(self, endpoint: Endpoint) -> None:
        self.name = f"bucket-{next(_NUMBERS)}"
        self.owner = endpoint.client()
        self.guest = RawClient(endpoint.host, endpoint.port, GUEST)
        assert self.owner.request("PUT", f"/{self.name}").status == 200
        assert self.set("publicAccessBlock", method="DELETE") == 204

    def set(self, selector: str, body: bytes = b"", method: str = "PUT") -> int:
        """Send a request for a bucket sub-resource as the owner, and return the status."""
        path, query = f"/{self.name}", [(selector, "")]
        return self.owner.request(method, path, query=query, body=body).status

    def allow(self, *actions: str, **more: object) -> None:
        self.set_policy({"Effect": "Allow", "Action": actions, **more})

    def set_policy(self, *statements: Mapping[str, object]) -> None:
        """Set a bucket policy that applies these statements to the guest account."""
        resource = [f"arn:aws:s3:::{self.name}", f"arn:aws:s3:::{self.name}/*"]
        common = {"Principal": {"AWS": account_number(ACCOUNT)}, "Resource": resource}
        policy = {"Statement": [{**common, **each} for each in statements]}
        assert self.set("policy", json.dumps(policy).encode()) == 204

    def put(
        self, client: RawClient, key: str, headers: Mapping[str, str] | None = None
    ) -> RawResponse:
        return client.request("PUT", f"/{self.name}/{key}", headers=headers, body=b"x")

    def guest_request(
        self,
        method: str,
        key: str = "",
        query: str = "",
        headers: Mapping[str, str] | None = None,
        body: bytes = b"",
    ) -> RawResponse:
        """Send a request as the guest. ``query`` is a single ``name`` or ``name=value``."""
        path = f"/{self.name}/{key}" if key else f"/{self.name}"
        name, _, value = query.partition("=")
        pairs = [(name, value)] if query else []
        return self.guest.request(method, path, query=pairs, headers=headers, body=body)
