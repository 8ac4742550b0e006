"""Runs IAM actions against the catalog: in a gateway for the IAM API, in the core for operators.

An attempt authorizes and decides in one view, and commits its changes only if what it read is still
current. Otherwise the next attempt starts from a newer view.
"""

import asyncio
import hashlib
from collections.abc import Awaitable, Callable, Sequence
from typing import Final, Protocol

from msgspec import Struct, to_builtins

from sos.base.crypto.key_wrapping import KeyWrapper
from sos.base.errors import Unavailable
from sos.base.limits import COMMAND_BYTES_MAX
from sos.base.reporting.telemetry import log
from sos.base.timing.clock import Clock, IdSource
from sos.catalog.rules.security.identity_draft import IdentityDraft
from sos.catalog.schema.codec import encode_command
from sos.catalog.schema.commands import Command
from sos.catalog.schema.model import account_number
from sos.catalog.schema.results import Rejection, Result
from sos.catalog.schema.security.identities import AnyRecord, ChangeIdentities, IdentityKind
from sos.catalog.store.reading.views import View
from sos.iam.actors import Actor, SignedCaller
from sos.iam.administrators import guard_administrators
from sos.iam.declaration import Step
from sos.iam.errors import ConcurrentModification, LimitExceeded
from sos.iam.scope import Scope
from sos.s3.errors import S3Error

RecordChange = tuple[AnyRecord | None, AnyRecord | None]  # before and after; None means absent

# An attempt fails only if another change commits, so this many concurrent callers all succeed.
_ATTEMPTS_MAX: Final = 64
_BACKOFF_STEP_S: Final = 0.005
_NAME_CHARS_MAX: Final = 256  # short enough for a catalog lookup
# If the caller's key is no longer valid, the next attempt raises the error that says why.
_OUTDATED: Final = (Rejection.ACCESS_CHANGED, Rejection.INVALID_ACCESS_KEY)
_DIGESTED_ARGUMENTS: Final = (
    *("PolicyDocument", "AssumeRolePolicyDocument", "Certificate"),
    *("document", "policy", "newPolicy"),  # of MinIO's admin calls
)


class Catalog(Protocol):
    async def read[T](self, query: Callable[[View], T]) -> T:
        """Run ``query`` after a read barrier. Raises: Unavailable."""
        ...

    async def propose(self, command: Command) -> Result:
        """Commit ``command``. Raises: Unavailable, OutcomeUnknown."""
        ...


class _Plan(Struct, frozen=True):
    results: list[Struct | None]
    command: ChangeIdentities | None
    changes: Sequence[RecordChange] = ()


class Directory:
    """The cluster's identities. Methods raise S3Error, Unavailable or OutcomeUnknown."""

    def __init__(
        self, catalog: Catalog, master_keys: KeyWrapper, *, clock: Clock, ids: IdSource
    ) -> None:
        self._catalog = catalog
        self._master_keys = master_keys
        self._clock = clock
        self._ids = ids

    async def run(self, actor: Actor, step: Step, client: str = "") -> Struct | None:
        """Run one action. ``client`` is the address for the audit log."""
        (result,) = await self.run_all(actor, [step], client)
        return result

    async def run_all(
        self,
        actor: Actor,
        steps: Sequence[Step],
        client: str = "",
        finish: Callable[[object], Awaitable[None]] | None = None,
        changes: list[RecordChange] | None = None,
    ) -> list[Struct | None]:
        """Run several actions as one atomic change. Each one sees the effects of those before.

        ``finish`` makes a change outside the identities from the last result, before the audit.
        The committed changes of records are appended to ``changes``.
        """
        outcome = "unknown"  # This stays if the proposal times out or the request is cancelled.
        plan = _Plan([], None)
        targets: list[dict[str, str]] = [{} for _ in steps]

        def plan_or_name_targets(view: View) -> _Plan:
            try:
                return self._plan(actor, steps, view)
            except S3Error:
                scope = self.scope(actor, view)
                targets[:] = [_existing_targets(scope, step) for step in steps]
                raise

        try:
            for attempt in range(_ATTEMPTS_MAX):
                plan = await self._catalog.read(plan_or_name_targets)
                if plan.command is None or await self._commit(plan.command):
                    if finish is not None:
                        await finish(plan.results[-1])
                    outcome = "done"
                    if changes is not None:
                        changes += plan.changes
                    return plan.results
                jitter = self._ids.random_bytes(1)[0] / 255
                await asyncio.sleep(attempt * _BACKOFF_STEP_S * jitter)
            raise ConcurrentModification
        except (S3Error, Unavailable) as error:
            outcome = error.code if isinstance(error, S3Error) else "ServiceUnavailable"
            plan = _Plan([], None)
            raise
        finally:
            for step, named in zip(steps, targets, strict=True):
                if step.action.is_write:
                    _audit(actor, client, step, plan, outcome, targets=named)

    def scope(self, actor: Actor, view: View) -> Scope:
        return Scope(
            actor=actor,
            view=view,
            draft=IdentityDraft(view),
            now_ms=self._clock.wall_ms(),
            ids=self._ids,
            master_keys=self._master_keys,
        )

    def _plan(self, actor: Actor, steps: Sequence[Step], view: View) -> _Plan:
        if isinstance(actor, SignedCaller):
            actor = actor.refreshed(view)
        scope = self.scope(actor, view)
        draft = scope.draft
        results = [step.run(scope) for step in steps]
        guard_administrators(actor, draft)
        command = draft.command(actor.signer) if draft.has_changes else None
        return _Plan(results, command, draft.changes())

    async def _commit(self, command: ChangeIdentities) -> bool:
        """Return False if another change came first."""
        if len(encode_command(command)) > COMMAND_BYTES_MAX:
            raise LimitExceeded(message="The change is too large. Make it in several steps.")
        result = await self._catalog.propose(command)
        assert result in _OUTDATED or not isinstance(result, Rejection), result
        return result not in _OUTDATED


def is_existing_name(scope: Scope, text: str) -> bool:
    """Whether ``text`` names an identity, policy or key. It then cannot be a secret."""
    if not (text.isascii() and 0 < len(text) <= _NAME_CHARS_MAX):
        return False
    return bool(
        any(scope.find_identity(kind, text) for kind in IdentityKind)
        or scope.find_policy(text)
        or scope.find_policy_named(text)
        or scope.draft.access_key(text)
    )


def _existing_targets(scope: Scope, step: Step) -> dict[str, str]:
    return {
        argument: value
        for argument, value in to_builtins(step.arguments).items()
        if argument not in step.action.secret_arguments
        and isinstance(value, str)
        and is_existing_name(scope, value)
    }


def _audit(
    actor: Actor, client: str, step: Step, plan: _Plan, outcome: str, *, targets: dict[str, str]
) -> None:
    line: dict[str, object] = {
        "action": step.action.name,
        "outcome": outcome,
        "account": account_number(actor.account) if actor.account else "root",
        "principal": "operator",
        "client": client,
    }
    if isinstance(actor, SignedCaller):
        line |= {"principal": actor.caller.principal.arn, "access_key": actor.caller.access_key}
        line |= actor.caller.log_fields
    else:
        line |= actor.log_fields
    # The arguments of a refused request may hold a secret that was pasted in place of an id.
    if plan.results:
        line["arguments"] = {
            name: _digest(value) if name in _DIGESTED_ARGUMENTS else value
            for name, value in to_builtins(step.arguments).items()
            if name not in step.action.secret_arguments
        }
    if targets:
        line["targets"] = targets
    if plan.command is not None and plan.command.keys:
        line["stored_keys"] = [key.access_key for key in plan.command.keys]
    log.info("iam.action", **line)


def _digest(document: str) -> str:
    return "sha256:" + hashlib.sha256(document.encode()).hexdigest()
