"""The width of text in terminal cells. Only text outside ASCII loads rich's tables."""


def cell_width(text: str) -> int:
    """``text`` must be printable."""
    if text.isascii():
        return len(text)
    from rich.cells import cell_len

    return cell_len(text)


def pad(text: str, width: int) -> str:
    return text + " " * (width - cell_width(text))


def chop(word: str, width: int) -> list[str]:
    """Split a word into pieces that fit into ``width`` cells."""
    from rich.cells import chop_cells

    return chop_cells(word, width)
