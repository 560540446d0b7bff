"""Work on a pod that failed, and how long to wait before the next try."""

from __future__ import annotations

from datetime import datetime, timedelta

from kybern.backoff import delay
from node.agent.state.model import SANDBOX, VOLUMES, ActionFailure
from node.network.interface import NetworkError
from node.runtime.interface import ContainerRuntimeError
from node.volumes.interface import VolumeError


class ActionError(Exception):
    """An action failed. `reason` goes into the container's status."""

    def __init__(self, reason: str, message: str) -> None:
        super().__init__(message)
        self.reason = reason


class ConfigError(ActionError):
    """A container cannot be made as its pod describes it."""

    def __init__(self, message: str) -> None:
        super().__init__("CreateContainerConfigError", message)


MAX_MESSAGE = 4096
# Seconds before the second try, and at most; containers wait as long as when they crash.
_CONTAINER_BACKOFF = (10.0, 300.0)
_DEFAULT_BACKOFF = (1.0, 60.0)
# The thing that is missing may be made any moment, and asking costs little.
_CONFIG_ERROR_BACKOFF = (2.0, 60.0)


def truncate_message(message: str) -> str:
    """A message for a status or an event. It may quote a field or a program's output of any length."""
    half = MAX_MESSAGE // 2
    return message if len(message) <= MAX_MESSAGE else f"{message[:half]} [...] {message[-half:]}"


def reason_of(error: Exception) -> str:
    """The reason to show in the status."""
    if isinstance(error, ActionError):
        return error.reason
    if isinstance(error, ContainerRuntimeError):
        return error.reason
    if isinstance(error, VolumeError):
        return "FailedMount"
    if isinstance(error, NetworkError):
        return "FailedCreatePodSandBox"
    return "InternalError"


def next_failure(key: str, error: Exception, before: ActionFailure | None, now: datetime) -> ActionFailure:
    """The failure to remember, given the one before it."""
    count = before.count + 1 if before is not None else 1
    reason = reason_of(error)
    if key in (SANDBOX, VOLUMES) or not key.startswith("container/"):
        base, cap = _DEFAULT_BACKOFF
    elif reason in ("CreateContainerConfigError", "ErrImageNeverPull"):
        base, cap = _CONFIG_ERROR_BACKOFF
    else:
        base, cap = _CONTAINER_BACKOFF
    wait = delay(count - 1, base, cap)
    return ActionFailure(reason, truncate_message(str(error)), now, now + timedelta(seconds=wait), count)
