"""Tab completion in bash, zsh and fish.

A script of ``scripts`` sends the command line to ``request``, which splits it with ``words``. Click
completes commands, flags and choices. An argument's type in ``kinds`` says which names the argument
takes, and ``listings`` fetches them from the cluster.
"""
