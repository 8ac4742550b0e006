"""Users and sessions whose signed requests race with changes of their access.

P28: a request succeeds only if it had access after its last byte was sent. It is denied only if it
lacked access at some moment between its start and its end.
"""

import asyncio
from functools import partial
from itertools import cycle
from random import Random
from typing import Final

from sos.base.errors import NotAllowed
from sos.catalog.schema.results import Rejection
from sos.s3.access.authorize import RequestAuthorization
from sos.s3.access.buckets.rules_cache import RulesCache
from sos.s3.access.evaluation import SharedState
from sos.s3.auth.authenticate import Authenticator
from sos.s3.errors import InvalidAccessKeyId, InvalidToken, SignatureDoesNotMatch
from sos.s3.settings import S3Settings
from sos.service.objects.requests import CreateUploadRequest, ObjectRef, PutRequest
from sos.shared.signer import Signer
from tests.support.node_sim.recording import Refused
from tests.support.node_sim.workloads.access_changes import Administrator
from tests.support.node_sim.workloads.bank import repeat
from tests.support.node_sim.workloads.clients import HEADERS, Body, body_of
from tests.support.s3.requests import HOST, find_operation, find_target, make_head

TEAM: Final = "team"
_STEP_S: Final = 0.3  # The mean time between changes, and the mean duration of a slow upload.
_PAUSE_S: Final = 0.08
_DENIALS: Final = (NotAllowed, InvalidAccessKeyId, InvalidToken, SignatureDoesNotMatch)


class FakeClient:
    """Stands in for both the ``Client`` and the ``ClusterInfo`` of an authorization."""

    address = "10.0.0.1"
    scheme = "http"
    tls_version = ""
    owner_id = "0a" * 32
    region = "us-east-1"

    def note_authenticated(self) -> None:
        pass

    @property
    def constants(self) -> FakeClient:
        return self


class _LateBody(Body):
    """A body that arrives after a delay. ``step`` is the last change acknowledged by then."""

    def __init__(self, data, delay_s, administrator):
        super().__init__(data, 0.0, declares_length=True)
        self.step = administrator.acknowledged
        self._delay_s = delay_s
        self._administrator = administrator

    async def read_whole(self):
        await asyncio.sleep(self._delay_s)
        self.step = self._administrator.acknowledged
        return self._data

    async def __aiter__(self):
        yield await self.read_whole()


class Users:
    """Runs the administrator, a reader and two writers."""

    def __init__(self, cluster, clients):
        self._cluster, self._recorder = cluster, clients.recorder
        self._world = world = cluster.world
        self._draw = Random(f"{world.seed}/users")
        self._administrator = Administrator(world)
        self._read_keys = cycle(("key", "unwritten"))
        self._authenticators = {}  # by gateway
        repeat(clients, world, self._draw, self._administer, _STEP_S / clients.slowdown)
        for request in (self._get, self._put, self._put_part):
            repeat(
                clients, world, self._draw, partial(self._use, request), _PAUSE_S / clients.slowdown
            )

    async def check(self, cases):
        """Check that the last changes still hold."""
        for grant in self._administrator.grants[-8:]:
            await self._judge(self._get, cases, grant)

    def _gateway(self, cases):
        for gateway in self._cluster.serving():
            if gateway.cases is cases:
                return gateway
        raise Refused("the gateway is stopping")

    async def _administer(self, cases):
        await self._administrator.take_step(self._gateway(cases))

    async def _use(self, request, cases):
        grants = self._administrator.grants
        if grants:
            recent = grants[-4:] if self._draw.random() < 0.8 else grants[-8:]
            await self._judge(request, cases, self._draw.choice(recent))

    async def _judge(self, request, cases, grant):
        """``request`` returns the step that had been acknowledged when its last byte was sent."""
        administrator = self._administrator
        first = administrator.acknowledged
        try:
            first, outcome = await request(cases, grant), "allowed"
        except _DENIALS:
            outcome = "denied"
        steps = range(first, administrator.begun + 1)
        if outcome not in {"allowed" if step in grant.steps else "denied" for step in steps}:
            self._recorder.wrong.append(
                f"P28: {request.__name__} with the {grant.kind} credentials of step "
                f"{min(grant.steps)} was {outcome} after step {first} "
                f"({administrator.describe(first)})"
            )
        self._world.count(f"user_{outcome}")
        if outcome == "denied" and first in grant.steps and request != self._get:
            self._world.count("upload_revoked")

    async def _begin(self, cases, grant, method, key="key"):
        """Sign and authenticate a request, and return its session and its object."""
        path = f"/{TEAM}/{key}"
        gateway = self._gateway(cases)
        clock, settings, client = gateway.machine.clock, S3Settings(), FakeClient()
        if gateway not in self._authenticators:
            self._authenticators[gateway] = Authenticator(
                cases.sessions.catalog,
                settings=settings,
                clock=clock,
                master_keys=gateway.parts.master_keys,
            )
        authenticator = self._authenticators[gateway]
        headers = Signer(settings.region).sign(
            grant.credentials,
            method=method,
            host=HOST,
            path=path,
            headers={},
            now_ms=clock.wall_ms(),
        )
        del headers["host"]
        headers["content-length"] = "0"
        head = make_head(method, path, headers)
        _, caller = await authenticator.authenticate(head, find_target(method, path, headers))
        shared = SharedState(client, clock, RulesCache(), authenticator.callers)
        operation = find_operation(method, path, headers)
        authorization = RequestAuthorization(shared, caller, operation, head, client, "REST-HEADER")
        return cases.sessions.for_request(authorization), ObjectRef(caller.service_id, TEAM, key)

    def _body(self):
        data = body_of(self._recorder.number(), self._draw.choice([100, 17_000]))
        delay_s = self._draw.choice([0.0, self._draw.expovariate(1 / _STEP_S)])
        return _LateBody(data, delay_s, self._administrator)

    async def _get(self, cases, grant):
        """Every other read is of a key that nobody writes, so only a change of access delays it."""
        step = self._administrator.acknowledged
        request = await self._begin(cases, grant, "GET", next(self._read_keys))
        found = await cases.reader.find(*request, with_body=False, skips_other_keys=True)
        if found is not Rejection.NO_SUCH_KEY:
            _accepted(found)
        return step

    async def _put(self, cases, grant):
        body = self._body()
        session, target = await self._begin(cases, grant, "PUT")
        _accepted(await cases.objects.put(session, PutRequest(target, HEADERS), body))
        return body.step

    async def _put_part(self, cases, grant):
        """Begin an upload and send a part. Both need the permission of a PUT."""
        body, uploads = self._body(), cases.uploads
        session, target = await self._begin(cases, grant, "PUT")
        request = CreateUploadRequest(target, HEADERS, None, composite=False)
        created = _accepted(await uploads.create(session, request))
        upload = _accepted(await uploads.find(session, target, created.upload))
        _accepted(await uploads.put_part(session, target, upload, 1, body, is_checksum_sent=False))
        return body.step


def _accepted(result):
    if result is Rejection.INVALID_ACCESS_KEY:
        raise InvalidAccessKeyId("")
    if isinstance(result, Rejection):
        raise Refused(result.name)
    return result
