"""Runs IAM actions for the operator, and explains decisions. The core imports this on first use."""

from collections.abc import Callable, Mapping, Sequence

import msgspec

from sos.admin.authentication import Caller
from sos.admin.console_messages import Rights
from sos.admin.messages import JsonObject, OperationFailed, Response, error_response, json_response
from sos.admin.operations.buckets import AccessPage
from sos.admin.operations.codes import Code
from sos.admin.operations.identities import OwnResults, RightsByName
from sos.admin.signing import unseal_secret
from sos.admin.stores.access_changes import stated_grants
from sos.admin.stores.bucket_access import access_page
from sos.admin.stores.catalog import OperatorCatalog
from sos.admin.stores.effects import Effects
from sos.admin.stores.keys import PAGE_ROWS, AccessKeys
from sos.admin.stores.public_note import public_note
from sos.admin.stores.rights import RulesIndexer, rights_of
from sos.base.errors import NotFound
from sos.base.names.kms_key import KmsKey
from sos.base.reporting.telemetry import log
from sos.base.text.validation import readable
from sos.base.timing.clock import Clock, IdSource
from sos.catalog.rules.feed.webhooks import webhook_names
from sos.catalog.rules.security.identity_reader import IdentityReader
from sos.catalog.schema.commands import Command
from sos.catalog.schema.model import AccountId
from sos.catalog.schema.results import Result
from sos.catalog.schema.security.identities import IdentityKind
from sos.catalog.store.reading.views import View
from sos.cluster.local_member import LocalMember
from sos.iam.actions import ACTIONS
from sos.iam.actors import Operator, SignedCaller
from sos.iam.declaration import Step
from sos.iam.directory import Directory, RecordChange, is_existing_name
from sos.iam.issuer_check import IssuerCheck
from sos.iam.own_keys import own_denials, own_step
from sos.s3.access.administration import Login
from sos.s3.access.buckets.rules_cache import read_rules
from sos.s3.access.policy.context import global_keys
from sos.s3.access.reports.explain import Explanation, explain
from sos.s3.auth.callers import Callers
from sos.s3.errors import S3Error
from sos.shared.iam_results import AccessKey, IssuerFinding
from sos.shared.iam_shapes import Page, Paging, Single


class Identities:
    """The identities of every account. Methods raise ValueError, Unavailable or OutcomeUnknown."""

    def __init__(
        self,
        member: LocalMember,
        keys: AccessKeys,
        indexer: RulesIndexer,
        *,
        clock: Clock,
        ids: IdSource,
    ) -> None:
        self._member = member
        self._keys = keys
        self._clock = clock
        self._indexer = indexer
        self._directory = Directory(self, member.master_keys.wrapper, clock=clock, ids=ids)
        self.effects = Effects(member, indexer, clock)

    async def read[T](self, query: Callable[[View], T]) -> T:
        with await OperatorCatalog(self._member).view() as view:
            return query(view)

    async def propose(self, command: Command) -> Result:
        return await self._member.propose(command)

    def step(self, name: str, plain: JsonObject, sealed: Mapping[str, str], key: str) -> Step:
        """Unseal the arguments of the action ``name`` with ``key``, and validate them."""
        action = ACTIONS.get(name)
        if action is None:
            message = f"InvalidAction: this node has no action {name}"
            raise OperationFailed(400, message, Code.UNKNOWN_ACTION)
        if exposed := plain.keys() & action.secret_arguments:
            raise ValueError(f"ValidationError: {exposed.pop()} belongs in sealed_arguments")
        fields = plain | {field: self._unseal(key, text) for field, text in sealed.items()}
        try:
            arguments = msgspec.convert(fields, action.arguments)
        except msgspec.ValidationError as error:
            raise ValueError(f"ValidationError: {readable(error)}") from error
        if isinstance(arguments, Paging) and arguments.max_items > PAGE_ROWS:
            arguments = msgspec.structs.replace(arguments, max_items=PAGE_ROWS)
        return action.step(arguments)

    def _unseal(self, key: str, text: str) -> str:
        secret = unseal_secret(key, text)
        if secret is None:
            raise ValueError("sealed_arguments were not sealed with the signer's secret key")
        return secret

    async def run(
        self,
        account: str,
        steps: Sequence[Step],
        caller: Caller,
        *,
        client: str,
        notices: list[str],
    ) -> Response:
        """Run ``steps`` as one change, and answer with their results or with IAM's error.

        A grant or a removal that lacks its effect adds to ``notices``.
        """
        if sum(not step.action.is_write for step in steps) > 1:
            raise ValueError("only one action of a request may be a read")
        operator = Operator(await self._keys.find_account(account), caller.log_fields, caller.title)
        changes: list[RecordChange] = []
        try:
            results = await self._directory.run_all(operator, steps, client, changes=changes)
        except S3Error as error:
            return _refusal(error)
        grants = stated_grants(operator.account, steps)
        notices += await self.effects.of_actions(changes, grants, caller)
        return json_response({"results": [msgspec.to_builtins(result) or {} for result in results]})

    async def existing_names(self, account: str, texts: Sequence[str]) -> list[str]:
        """Return the ``texts`` that name an IAM action, identity, policy, key or webhook."""
        try:
            account_id = await self._keys.find_account(account)
        except ValueError:
            account_id = AccountId("")
        with self._member.store.view() as view:
            scope = self._directory.scope(Operator(account_id), view)
            webhooks = webhook_names(view)
            return [
                text
                for text in texts
                if text in ACTIONS or text in webhooks or is_existing_name(scope, text)
            ]

    async def check_issuer(self, account: str, url: str, token: str) -> list[IssuerFinding]:
        check = IssuerCheck(self, await self._keys.find_account(account), self._clock)
        return await check.run(url, token)

    async def run_own(
        self, login: Login, step: Step, *, client: str, minio_compat: bool, notices: list[str]
    ) -> Response:
        """Run an action on the caller's keys, and answer with ``OwnResults`` or IAM's error."""
        callers = Callers(self._member.master_keys.wrapper, self._clock)
        actor = SignedCaller(login.caller, callers, global_keys(login.context))
        changes: list[RecordChange] = []
        try:
            own = own_step(step, actor, minio_compat=minio_compat)
            [reply] = await self._directory.run_all(actor, [own], client, changes=changes)
        except S3Error as error:
            return _refusal(error)
        notices += await self.effects.of_actions(changes, (), None)
        if isinstance(reply, Single):
            _log_issued_session(login, reply.content, client)
        listed_keys: list[AccessKey] = reply.content if isinstance(reply, Page) else []
        answer = OwnResults(
            results=[msgspec.to_builtins(reply) or {}],
            rights=await self._rights_of_own_keys(actor, listed_keys),
            denials=self._own_denials(actor, minio_compat=minio_compat),
        )
        return json_response(msgspec.to_builtins(answer))

    async def _rights_of_own_keys(
        self, actor: SignedCaller, keys: Sequence[AccessKey]
    ) -> dict[str, Rights]:
        store = self._member.store
        listed = await rights_of(
            store,
            await self._indexer.current(store),
            "key",
            [key.access_key_id for key in keys],
            account=actor.account,
            now_ms=self._clock.wall_ms(),
            hides_buckets=True,
        )
        return listed.rights

    def _own_denials(self, actor: SignedCaller, *, minio_compat: bool) -> dict[str, str]:
        with self._member.store.view() as view:
            return own_denials(self._directory.scope(actor, view), minio_compat=minio_compat)

    async def rights(self, account: str, kind: str, names: Sequence[str]) -> RightsByName:
        account_id = await self._keys.find_account(account)
        store = self._member.store
        buckets = await self._indexer.current(store)
        listed = await rights_of(
            store, buckets, kind, names, account=account_id, now_ms=self._clock.wall_ms()
        )
        note = await public_note(store, buckets, self._clock.wall_ms())
        return msgspec.structs.replace(listed, note=note)

    async def access_to(self, name: str, after: str) -> AccessPage:
        """Return a page of those who have access to a bucket. Raises: NotFound."""
        async with OperatorCatalog(self._member).bucket(name) as (view, bucket):
            rules = read_rules(view, bucket)
        return await access_page(self._member.store, rules, after, self._clock.wall_ms())

    async def explain(
        self,
        account: str,
        kind: IdentityKind,
        name: str,
        *,
        action: str,
        resource: str,
        context: Mapping[str, str],
        minio_compat: bool,
        kms_key: KmsKey,
    ) -> Explanation:
        account_id = await self._keys.find_account(account)

        def decide(view: View) -> Explanation:
            record = IdentityReader(view).identity_named(account_id, kind, name)
            if record is None:
                raise NotFound(f"the account {account} has no {kind.name.lower()} {name}")
            return explain(
                view,
                record,
                action,
                resource,
                context,
                now_ms=self._clock.wall_ms(),
                minio_compat=minio_compat,
                kms_key=kms_key,
            )

        return await self.read(decide)


def _refusal(error: S3Error) -> Response:
    return error_response(error.status, f"{error.code}: {error.message}", error.code)


def _log_issued_session(login: Login, key: AccessKey, client: str) -> None:
    """Log the temporary credentials that a single sign-on gets in place of a stored key."""
    if (session := login.caller.session) is None:
        return
    log.info(
        "sts.session.issued",
        access_key=key.access_key_id,
        principal=login.caller.principal.arn,
        session=session.name,
        parent_access_key=login.caller.access_key,
        subject=session.subject,
        tags="",
        expires=msgspec.to_builtins(key.expiration),
        client=client,
    )
