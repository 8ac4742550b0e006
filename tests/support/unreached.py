"""The failure of a test that did not get as far as what it judges."""

from __future__ import annotations


class Unreached(AssertionError):
    """A node did not start, or ended, a fault could not be made, or something did not come about in time.

    It fails a test as any assertion does, but says nothing of the promise that the test guards: no mutant is caught by it.
    """
