"""The catalog's values and their bytes in the log and in the database.

Read ``commands`` first, and then ``model`` for the records. ``layout`` derives codecs from their
declarations. This is the only catalog package that Raft, the link and the blob store may import.
"""
