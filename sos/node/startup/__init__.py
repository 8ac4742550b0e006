"""The steps of a node's start.

``launcher`` acquires the ports and the data directory, and passes them to the child processes
through ``inheritance``. ``preflight`` makes the same checks without starting anything.
"""
