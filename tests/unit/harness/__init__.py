"""Tests of the test harnesses and checkers themselves."""
