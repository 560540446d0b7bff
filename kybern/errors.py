"""The error that commands, and the libraries below them, raise for what the user can fix."""


class UserError(Exception):
    """A problem that the user can fix. `hint` says how; it is printed on a line of its own."""

    def __init__(self, message: str, hint: str = "") -> None:
        super().__init__(message)
        self.hint = hint
