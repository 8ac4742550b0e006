"""The frozen forms of commands, results and rows up to feature level 20 (release 0.8.0).

Do not add anything here. A new field, enum member or command declares its level with ``Since``.
Old logs and catalogs hold these bytes, and all replicas must accept and reject exactly the same
ones, so even the quirks must stay. Only the rename of a class or a field needs an edit.

- ``versions``: the notation for the versions of a command.
- ``commands``, ``identities`` and ``wrappers``: the tags and versions of the commands.
- ``appended``: the fields that version 2 or 3 appended to a class.
- ``values``: compact forms of values that occur in many commands and rows, such as headers.
- ``records`` and ``results``: the rows and results that are encoded by hand.
"""
