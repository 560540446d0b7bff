"""Splits a `command:` string as Compose does, which is neither as a shell does nor as `shlex` does."""

from __future__ import annotations

_ESCAPES = {"n": "\n", "t": "\t"}
_OPERATORS = ";&|<>"


def split(text: str) -> tuple[list[str], str]:
    """Return the words up to the first unquoted shell operator, and the rest of the text, which Compose ignores.

    A backslash escapes any character outside of single quotes. Substitutions stay as they are, in one word.

    Raises:
        ValueError: when a quotation or substitution is not closed.
    """
    words: list[str] = []
    word: str | None = None
    quote = closing = ""
    characters = enumerate(text)
    for position, character in characters:
        piece = character
        if character == "\\" and quote != "'":
            _, escaped = next(characters, (0, ""))
            if not escaped:
                raise ValueError("no escaped character")
            piece = _ESCAPES.get(escaped, escaped)
        elif quote:
            quote, piece = ("", "") if character == quote else (quote, character)
        elif character in "'\"" and closing != ")":
            quote, piece = character, ""
        elif closing:
            closing = "" if character == closing else closing
        elif character == "`" or (character == "(" and (word or "").endswith("$")):
            closing = "`" if character == "`" else ")"
        elif character in " \t\r\n":
            words, word = [*words, *_listed(word)], None
            continue
        elif character in _OPERATORS:
            # The 2 of `2>&1` belongs to the operator.
            number = word if word and character == ">" and word[0].isdecimal() else ""
            return [*words, *_listed(None if number else word)], number + text[position:]
        word = (word or "") + piece
    if quote or closing:
        raise ValueError("no closing quotation")
    return [*words, *_listed(word)], ""


def _listed(word: str | None) -> list[str]:
    return [] if word is None else [word]
