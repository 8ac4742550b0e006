"""The soak test reports growing resource usage and nothing else."""

from tests.support.chaos.final_checks import Usage
from tests.support.chaos.soak import drifts

MIB = 1 << 20


def _grown(*usages: Usage) -> set[str]:
    samples = [{"n1 core": usage} for usage in usages]
    return {drift.what for drift in drifts(samples) if drift.is_growth}


def test_leak_is_reported_and_noise_is_not() -> None:
    """P18: growth of 5% after the warm-up is reported; one more thread or mapped pages are not."""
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


def test_incomplete_series_are_not_compared() -> None:
    """A restarted process starts small, so only series present in all samples are compared."""
    samples = [{"n1": Usage(disk_bytes=MIB)}, {"n1": Usage(disk_bytes=MIB), "n1 core": Usage()}]
    assert {drift.what for drift in drifts(samples * 4)} == {"n1 disk_bytes"}
