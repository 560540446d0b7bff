"""The failures of a request to a container engine, whichever library has made it."""

from __future__ import annotations

from node.runtime.interface import ContainerRuntimeError, DeadlineError


class EngineError(ContainerRuntimeError):
    """The engine answered with an error; `status` is its HTTP code."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message, gone=status == 404)
        self.status = status


class ConnectionLostError(ContainerRuntimeError):
    """The engine closed the connection before it answered, so the request may have taken effect."""

    def __init__(self, cause: BaseException) -> None:
        text = str(unavailable_error("closed the connection", cause))
        super().__init__(text, reason="RuntimeUnavailable", unavailable=True)


def unavailable_error(what: str, error: BaseException | None = None) -> ContainerRuntimeError:
    """The failure of an engine that does not answer."""
    detail = f": {error}" if error is not None and str(error) else ""
    return ContainerRuntimeError(f"the container engine {what}{detail}", reason="RuntimeUnavailable", unavailable=True)


def deadline_error(seconds: float | None, request: str) -> DeadlineError:
    """The failure of an engine that has not answered a request in time."""
    text = f"the container engine has not answered in {seconds:g} s to {request}"
    return DeadlineError(text, reason="RuntimeUnavailable", unavailable=True)
