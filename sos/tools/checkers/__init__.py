"""The tools that check a store.

- ``prove`` checks the consistency of any running S3 store, and ``bench`` measures its speed.
- ``verify`` checks the files of a stopped node.
"""
