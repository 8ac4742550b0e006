"""Calls on files and directories."""
