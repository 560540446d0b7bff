"""What runs a pod that names a RuntimeClass."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import Any

from kybern.api.errors import StatusError
from node.agent.state.failures import ActionError

RUNTIME_CLASSES = "runtimeclasses"
# Gets an object, or None: plural, name, namespace.
Read = Callable[[str, str, str], Awaitable[Mapping[str, Any] | None]]


async def handler_of(name: str, read: Read) -> str:
    """The handler of a RuntimeClass; empty for the default one.

    Raises:
        ActionError: when there is no such class, or it cannot be read.
    """
    if not name:
        return ""
    try:
        runtime_class = await read(RUNTIME_CLASSES, name, "")
    except StatusError as error:
        text = f"failed to get sandbox runtime: {error.message}"
        raise ActionError("FailedCreatePodSandBox", text) from error
    if runtime_class is None:
        text = f'failed to get sandbox runtime: runtimeclass.node.k8s.io "{name}" not found'
        raise ActionError("FailedCreatePodSandBox", text)
    return str(runtime_class.get("handler") or "")
