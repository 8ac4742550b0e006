"""The properties of the extensions, the evidence for and against them, and their verdicts."""

from collections import Counter
from enum import Enum

from msgspec import Struct, field

from sos.tools.checkers.prove.properties import PropertyText
from sos.tools.checkers.prove.verdict import ANSWERS_MIN, Verdict


class Extension(Enum):
    TRANSACTION = "transaction"
    TOKEN = "transaction-token"  # noqa: S105 - no secret
    MOVE = "move"
    FEED = "change-feed"
    SNAPSHOT = "snapshot"


EXTENSION_TEXTS = {
    Extension.TRANSACTION: PropertyText(
        title="Transactions",
        claim="transfers keep the total, and the balances equal the acknowledged transfers",
        failure="a transaction was not atomic or not durable",
    ),
    Extension.TOKEN: PropertyText(
        title="Transaction tokens",
        claim="a retry with the same token returns the first result",
        failure="a retry did not return the first result",
    ),
    Extension.MOVE: PropertyText(
        title="Move and rename",
        claim="a moved object always has exactly one key, and keeps its bytes",
        failure="a move lost, duplicated or changed an object",
    ),
    Extension.FEED: PropertyText(
        title="Change feed",
        claim="every change appears once, in order, and a replay equals the bucket",
        failure="the change feed did not match the writes",
    ),
    Extension.SNAPSHOT: PropertyText(
        title="Snapshots",
        claim="a snapshot never changes, and its diff, fork and rollback are exact and atomic",
        failure="a snapshot, diff, fork or rollback was wrong",
    ),
}


class ExtensionResult(Struct, frozen=True, kw_only=True):
    """The verdict on one extension. For a violation, ``reason`` describes the first occurrence."""

    extension: Extension
    verdict: Verdict
    answers: int = 0
    reason: str = ""
    times: int = 0


class Evidence(Struct):
    """What a run has observed so far."""

    answers: Counter[Extension] = field(default_factory=Counter)  # checked responses or events
    violations: dict[Extension, str] = {}  # the first of each extension
    times: Counter[Extension] = field(default_factory=Counter)
    unsupported: dict[Extension, str] = {}  # with the store's response
    rounds: int = 0  # the rounds whose final state was checked
    interruptions: Counter[str] = field(default_factory=Counter)  # of the feed, by reason
    last_failure: str = ""  # the reason of the latest failed request

    def violate(self, extension: Extension, description: str) -> None:
        self.violations.setdefault(extension, description)
        self.times[extension] += 1

    def results(self) -> tuple[ExtensionResult, ...]:
        return tuple(self._result(extension) for extension in Extension)

    def _result(self, extension: Extension) -> ExtensionResult:
        answers = self.answers[extension]
        if extension in self.violations:
            verdict = Verdict.VIOLATED
            reason = self.violations[extension]
        elif extension in self.unsupported:
            verdict = Verdict.UNSUPPORTED
            reason = self.unsupported[extension]
        elif answers >= ANSWERS_MIN and self.rounds:
            verdict = Verdict.HELD
            reason = ""
        else:
            verdict = Verdict.INCONCLUSIVE
            reason = f"only {answers} responses could be checked"
            if answers >= ANSWERS_MIN:
                reason = "the final balances could not be read"
            reason += f": {self.last_failure}" if self.last_failure else ""
        return ExtensionResult(
            extension=extension, verdict=verdict, answers=answers, reason=reason,
            times=self.times[extension],
        )  # fmt: skip
