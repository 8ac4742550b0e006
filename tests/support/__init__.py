"""Harnesses, simulators, fault injectors and checkers that the tests share."""
