"""Starts child processes that die with their parent.

``fork`` is the usual way. ``child`` starts a new interpreter where forking is unsafe.
"""
