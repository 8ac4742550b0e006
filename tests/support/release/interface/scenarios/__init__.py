"""Scenarios that together use every released route and command on real nodes.

A scenario fills lists and optional fields first, and waits for each state that it records.
"""
