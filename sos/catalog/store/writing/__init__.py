"""The write path: ``apply`` decides each entry, and the writers store its rows."""
