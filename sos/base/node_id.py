"""The parts of a node id, ``name@incarnation``."""


def name_of(node: str) -> str:
    """Return the name, which a node keeps when its data directory is replaced."""
    return node.partition("@")[0]


def incarnation_of(node: str) -> str:
    """Return the incarnation, which identifies one data directory. Empty for a bare name."""
    return node.partition("@")[2]
