"""RuntimeClasses lead to what runs their pods."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import pytest

from kybern.api.errors import Reason, StatusError
from node.agent.containers.runtime_classes import handler_of
from node.agent.state.failures import ActionError


async def read(plural: str, name: str, namespace: str) -> Mapping[str, Any] | None:
    assert (plural, namespace) == ("runtimeclasses", "")
    if name == "secret":
        raise StatusError(403, Reason.FORBIDDEN, "not for nodes")
    return {"handler": "runsc"} if name == "sandboxed" else None


async def test_runtime_class_handler() -> None:
    assert await handler_of("", read) == ""
    assert await handler_of("sandboxed", read) == "runsc"
    for name, why in (("missing", '"missing" not found'), ("secret", "not for nodes")):
        with pytest.raises(ActionError, match=why) as refused:
            await handler_of(name, read)
        assert refused.value.reason == "FailedCreatePodSandBox"
