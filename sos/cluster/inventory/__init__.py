"""The result that a member keeps of the last comparison of its blob files with the catalog.

``state`` holds the result, and ``clean_mark`` carries it across a clean stop. The comparison itself
is in ``sos.workers.inventory``.
"""
