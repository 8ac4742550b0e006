"""`sos mirror verify`: tells real differences from writes that are still on their way."""

from collections.abc import Callable
from typing import Final

from msgspec import Struct

from sos.admin.messages import JsonObject
from sos.base.packing import PackingError
from sos.base.wire import decoder
from sos.cli.credentials import root_secret
from sos.cli.live_display import LiveLine
from sos.cli.mirror.client import MirrorClient, describe
from sos.cli.tool_runner import run_tool
from sos.shared.mirrors import Comparison, Mismatch
from sos.tools.transfer.bulk_client import BulkClient, BulkInterrupted, BulkRefused

_RECHECKS: Final = 3
_SUSPECTS_MAX: Final = 500  # In one recheck.
_LISTED_MAX: Final = 100
_decode_comparison: Final[Callable[[bytes], Comparison]] = decoder(Comparison, PackingError)


class Report(Struct):
    """Counts the keys that either side has. The lists have only the first ones."""

    bucket: str
    equal: int = 0
    different: int = 0
    changing: int = 0  # Written at the source during every attempt to compare them.
    differences: list[JsonObject] = []
    not_compared: list[str] = []  # The keys that are changing.
    behind: str | None = None  # The mirror's state, if it did not catch up.
    error: str | None = None  # Why the comparison is incomplete.

    def lines(self) -> list[str]:
        lines = [
            f"{self.bucket}/{difference['key']}: {difference['problem']}"
            for difference in self.differences
        ]
        lines += [f"{self.bucket}/{key}: not compared" for key in self.not_compared]
        lines.append(f"{self.bucket}: {self.equal:,} equal, {self.different:,} different")
        if self.changing:
            lines[-1] += f", {self.changing:,} not compared because they keep changing"
        if self.error:
            lines[-1] += f"; the comparison is incomplete: {self.error}"
        if self.behind:
            lines.append(f"not caught up, which may explain differences: {self.behind}")
        return lines


def verify_mirror(client: MirrorClient, is_deep: bool, timeout_s: int) -> Report:
    verification = _Verification(client, is_deep, timeout_s)
    try:
        verification.run()
    except (BulkRefused, BulkInterrupted) as error:
        verification.report.error = str(error)
    return verification.report


class _Verification:
    """Compares one bucket with its source.

    Only a comparison can show that a key is equal. Waiting for the mirror decides only when to
    compare again.
    """

    def __init__(self, client: MirrorClient, is_deep: bool, timeout_s: int) -> None:
        self.report = Report(client.bucket)
        self._client = client
        self._is_deep = is_deep
        self._timeout_s = timeout_s
        self._has_begun = False

    def run(self) -> None:
        after: str | None = ""
        while after is not None:
            suspects: list[Mismatch] = []
            with LiveLine() as line:
                while after is not None and len(suspects) < _SUSPECTS_MAX:
                    page = self._compare(after)
                    self.report.equal += page.equal
                    suspects += page.mismatches
                    after = page.cursor
                    line.show(f"{self.report.bucket}: {self.report.equal:,} equal")
            for start in range(0, len(suspects), _SUSPECTS_MAX):
                self._recheck(suspects[start : start + _SUSPECTS_MAX])

    def _recheck(self, suspects: list[Mismatch]) -> None:
        report = self.report
        samples = {suspect.key: [suspect] for suspect in suspects}
        for _ in range(_RECHECKS):
            if not samples or not self._catch_up():
                break
            samples = {
                mismatch.key: [*samples[mismatch.key], mismatch]
                for mismatch in self._compare([*samples]).mismatches
            }
        report.equal += len(suspects) - len(samples)
        for key, seen in samples.items():
            if is_changing(seen):
                report.changing += 1
                if report.changing <= _LISTED_MAX:
                    report.not_compared.append(key)
                continue
            report.different += 1
            if report.different <= _LISTED_MAX:
                report.differences.append({"key": key, "problem": seen[-1].problem})

    def _catch_up(self) -> bool:
        if self.report.behind is None:
            (row,) = self._client.catch_up(self._timeout_s)
            self.report.behind = None if row["caught_up"] else describe(row)
        return self.report.behind is None

    def _compare(self, scope: str | list[str]) -> Comparison:
        arguments = [self._client.bucket, scope, self._is_deep]
        secret = root_secret(self._client.data)

        async def attempt(bulk: BulkClient) -> Comparison:
            try:
                [reply] = await bulk.request_once("mirror.compare", arguments)
                return _decode_comparison(reply)
            except BulkRefused as error:
                if self._has_begun:  # A short outage of either side must not end a long run.
                    raise BulkInterrupted(str(error)) from error
                raise

        async def call() -> Comparison:
            async with BulkClient(self._client.admin, secret) as bulk:
                return await bulk.retrying(lambda: attempt(bulk))

        comparison = run_tool(call())
        self._has_begun = True
        return comparison


def is_changing(samples: list[Mismatch]) -> bool:
    """Whether writes explain a key's mismatches. The mirror caught up between any two samples."""
    if len({sample.copy for sample in samples[1:]}) > 1:
        return True
    # A copy that stays as it is can be right only if the source keeps returning to it.
    is_source_changing = len({sample.original for sample in samples[1:]}) > 1
    return is_source_changing and samples[-1].copy in (
        b"",
        *(sample.original for sample in samples[1:]),
    )
