"""The width of text in terminal cells. Only text outside ASCII loads rich's tables."""

lazy from rich.cells import cell_len, chop_cells


def cell_width(text: str) -> int:
    """``text`` must be printable."""
    if text.isascii():
        return len(text)
    return cell_len(text)


def pad(text: str, width: int) -> str:
    return text + " " * (width - cell_width(text))


def chop(word: str, width: int) -> list[str]:
    """Split a word into pieces that fit into ``width`` cells."""
    return chop_cells(word, width)
