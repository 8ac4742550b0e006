"""What a member remembers of its last comparison of blob files with the catalog.

``state`` is the record, and ``clean_mark`` carries it across a clean stop. The comparison itself is
``sos.workers.inventory``.
"""
