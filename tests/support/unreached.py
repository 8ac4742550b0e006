"""The error for a test that failed before it reached the behaviour under test."""


class Unreached(AssertionError):
    """A node failed to start or exited, a fault could not be injected, or a wait timed out.

    This fails a test like any assertion. It says nothing about the promise under test, so it does
    not count as catching a mutant.
    """
