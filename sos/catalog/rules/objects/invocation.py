"""Exactly-once execution of a client's call across its retries. Pure."""

from typing import Final

from sos.base.limits import INVOCATION_KEPT_MS
from sos.catalog.rules.registry import decide, rule_for
from sos.catalog.rules.security.fencing import account_of, is_outdated_identity
from sos.catalog.rules.view import CatalogView, Decision, SaveInvocation
from sos.catalog.schema.commands import Idempotent, Position, RetriedWrite
from sos.catalog.schema.results import Rejection, Result, Transacted, TransactionRefused
from sos.catalog.schema.transaction import Transact

# These rejections are not final. The gateway corrects the command and proposes it again, or the
# client retries, so saving one would make the call fail for good.
TRANSIENT_REJECTIONS: Final = frozenset(
    {
        Rejection.ACCESS_CHANGED,
        Rejection.BLOB_ALREADY_NAMED,
        Rejection.BLOB_BELOW_FLOOR,
        Rejection.BUCKET_SWITCHING,
        Rejection.BUCKET_IS_MIRROR,
        Rejection.MIRROR_INCOMPLETE,
        Rejection.FORK_IN_PROGRESS,
        Rejection.TASKS_TOO_MANY,
        Rejection.DELETE_NEEDS_TIME,
        Rejection.ENCRYPTION_REQUIRED,
        Rejection.HOLDERS_TOO_FEW,
        Rejection.MASTER_KEY_NOT_IN_USE,
        Rejection.SLASH_IN_KEY,
        Rejection.SOURCE_CHANGED,
        Rejection.SOURCE_IN_PARTS,
    }
)


def replayed_result(write: RetriedWrite, saved: Result) -> Result:
    """Return the answer to a retry. A client chooses a transaction's token, and may reuse it."""
    if isinstance(write, Transact) and isinstance(saved, Transacted | TransactionRefused):
        return saved if saved.request_digest == write.request_digest else Rejection.TOKEN_REUSED
    return saved


@rule_for(Idempotent)
def decide_idempotent(view: CatalogView, command: Idempotent, position: Position) -> Decision:
    """Return the saved result of an earlier attempt, or decide the write and save its result.

    Rejections are saved too. Otherwise a delayed first attempt could succeed after the client has
    seen its retry fail.
    """
    if account_of(view, command.write.access_key) is None:
        return Decision(Rejection.INVALID_ACCESS_KEY)
    if is_outdated_identity(view, command.write.access_key):
        return Decision(Rejection.ACCESS_CHANGED)
    saved = view.invocation(command.fingerprint)
    if saved is not None and command.now_ms < saved.expires_ms:
        return Decision(replayed_result(command.write, saved.result))
    decision = decide(view, command.write, position)
    if isinstance(decision.result, Rejection) and decision.result in TRANSIENT_REJECTIONS:
        return decision
    save = SaveInvocation(
        fingerprint=command.fingerprint,
        result=decision.result,
        now_ms=command.now_ms,
        expires_ms=command.now_ms + INVOCATION_KEPT_MS,
    )
    return Decision(decision.result, [*decision.writes, save])
