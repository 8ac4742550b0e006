"""`sos verify DIR`: checks that the data directory of a stopped node is intact.

Read ``directory`` first. The package defines no format of its own: it runs the code that a starting
node runs, on a disk that ignores writes. It changes no byte and no timestamp in the directory, and
reports each finding as one line. It repairs nothing; a running node repairs itself from the other
members.
"""
