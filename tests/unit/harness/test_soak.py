"""The soak finds what grows, and only that."""

from __future__ import annotations

from tests.chaos.final_checks import Usage
from tests.chaos.soak import drifts

MIB = 1 << 20


def _grown(*usages: Usage) -> set[str]:
    samples = [{"n1 core": usage} for usage in usages]
    return {drift.what for drift in drifts(samples) if drift.is_growth}


def test_a_leak_shows_and_noise_does_not() -> None:
    """P18: after the warm-up 5 % more is a finding; a thread more is none, nor are pages of files."""
    steady = [
        Usage(memory_bytes=(100 + n % 3) * MIB, mapped_bytes=n * MIB, descriptors=20 + n % 2)
        for n in range(40)
    ]
    leaking = [
        Usage(memory_bytes=(100 + n) * MIB, descriptors=20 + n, threads=8) for n in range(40)
    ]
    warming = [Usage(memory_bytes=min(100, 60 + 5 * n) * MIB) for n in range(40)]

    assert _grown(*steady) == set()
    assert _grown(*leaking) == {"n1 core memory_bytes", "n1 core descriptors"}
    assert _grown(*warming) == set()


def test_what_came_or_went_is_not_compared() -> None:
    """A process that was restarted starts small: only what was there all the time says something."""
    samples = [{"n1": Usage(disk_bytes=MIB)}, {"n1": Usage(disk_bytes=MIB), "n1 core": Usage()}]
    assert {drift.what for drift in drifts(samples * 4)} == {"n1 disk_bytes"}
