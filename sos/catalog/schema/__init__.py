"""The catalog's values and their bytes in the log and in the database.

Read ``commands`` first, and then ``model`` for the records. ``layout`` derives codecs from their
declarations, and ``later_fields`` adds the fields that declare a feature level with ``Since``.
``released`` holds the frozen forms of older levels.

This is the only catalog package that Raft, the link and the blob store may import.
"""
