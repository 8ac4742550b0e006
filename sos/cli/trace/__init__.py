"""`sos trace`: the command, the thread that polls a node, and the report of what is missing."""
