"""Consistency checkers for recorded histories, which see only client requests and responses.

Read ``judging`` first: it combines the linearizability checker with the ``witness`` check.
"""
