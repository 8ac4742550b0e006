"""The results of test cases, as files with one line of JSON for each case."""

import json
from collections.abc import Iterable
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Literal


@dataclass(slots=True, kw_only=True)
class Result:
    """One run of one case, including its set-up and teardown."""

    test: str  # pytest's node ID
    outcome: Literal["passed", "skipped", "failed"] = "passed"
    reason: str = ""  # why the case was skipped or failed
    # A shared fixture may fail at its teardown because of any case in the file.
    fails_file: bool = False
    cpu_s: float = 0.0
    orphans_cpu_s: float = 0.0  # the part of ``cpu_s`` that pytest's resource usage omits
    elapsed_s: float = 0.0
    counts: dict[str, int] = field(default_factory=dict)  # from pytest's ``record_property``

    @property
    def file(self) -> str:
        return self.test.partition("::")[0]


def append_result(path: Path, result: Result) -> None:
    with path.open("a") as file:
        file.write(json.dumps(asdict(result)) + "\n")


def read_results(paths: Iterable[Path]) -> dict[str, Result]:
    """Return the last result of each case. Ignores lines that a crash left incomplete."""
    results = {}
    for path in paths:
        for line in path.read_bytes().splitlines():
            try:
                result = Result(**json.loads(line))
            except ValueError, TypeError:
                continue
            results[result.test] = result
    return results
