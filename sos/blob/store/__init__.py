"""The blob files on one node's disks.

Read ``files`` first; it is the interface to the other modules. ``layout`` describes the directories
and ``format`` the contents of a file.
"""
