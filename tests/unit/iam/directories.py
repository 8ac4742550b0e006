"""A directory on a real catalog, without a node."""

import asyncio

import msgspec
import pytest

from sos.base.timing.clock import SystemIds
from sos.config.master_key import MasterKeys
from sos.iam.actions import ACTIONS
from sos.iam.actors import Operator, SignedCaller
from sos.iam.directory import Directory
from sos.s3.auth.callers import Callers
from sos.s3.errors import S3Error
from tests.support.clock import ManualClock
from tests.support.cluster.identity import allow, policy
from tests.support.samples.catalog import Log, run

ARN = "arn:aws:iam::000000000000:"
READ = policy(allow("s3:GetObject"))
TRUST = policy({"Effect": "Allow", "Action": "sts:AssumeRole", "Principal": {"AWS": f"{ARN}root"}})
OPERATOR = Operator("")


def step(action, **arguments):
    return ACTIONS[action].step(msgspec.convert(arguments, ACTIONS[action].arguments))


class LocalIam:
    """``iam(action, actor, **arguments)`` runs an action, and returns its result as plain data."""

    def __init__(self, store):
        self.store, self.log, self.clock = store, Log(), ManualClock()
        self.directory = Directory(self, MasterKeys(), clock=self.clock, ids=SystemIds())
        self.callers = Callers(clock=self.clock)
        self.overtaking = []  # Steps that the operator commits just before the next proposal.

    async def read(self, query):
        with self.store.view() as view:
            return query(view)

    async def propose(self, command):
        await asyncio.sleep(0)
        if self.overtaking:
            await self.directory.run(OPERATOR, self.overtaking.pop())
        return self.apply(command)

    def apply(self, command):
        return run(self.store, self.log, command)[0]

    def __call__(self, action, actor=OPERATOR, **arguments):
        result = asyncio.run(self.directory.run(actor, step(action, **arguments)))
        return msgspec.to_builtins(result)

    def error(self, action, actor=OPERATOR, **arguments):
        with pytest.raises(S3Error) as raised:
            self(action, actor, **arguments)
        return raised.value.code

    def signed(self, access_key):
        with self.store.view() as view:
            return SignedCaller(self.callers.find_key(view, access_key), self.callers)

    def user(self, name, *statements, operator=OPERATOR, **key):
        """Create a user with a policy and a key, and return it as an actor."""
        self("CreateUser", operator, UserName=name)
        if statements:
            document = policy(*statements)
            self("PutUserPolicy", operator, UserName=name, PolicyName="p", PolicyDocument=document)
        created = self("IssueAccessKey", operator, UserName=name, **key)
        return self.signed(created["AccessKey"]["AccessKeyId"])

    def create(self, kind, name):
        """Create a user, a group or a role, and return the argument that names it."""
        trust = {"AssumeRolePolicyDocument": TRUST} if kind == "Role" else {}
        self(f"Create{kind}", **{f"{kind}Name": name}, **trust)
        return {f"{kind}Name": name}
