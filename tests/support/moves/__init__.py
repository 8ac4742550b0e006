"""Moves a store that uses every feature, and compares what changed with what was reported.

Before and after each move, ten callers read, write and delete in a disposable copy of the node.
What is declared as carried must be equal, or stricter where the move's ``Contract`` allows that.
The command must report each difference with its bucket, aspect and direction, except those that the
contract lists, such as new version ids.

Use a new table or setting in ``store.py``, add a move to ``moves.py``, and add a layout to
``sites.py``.

``SOS_MOVES=10:30,fork+import`` selects the chains of moves, by seed or by name.
"""
