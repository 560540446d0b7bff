"""Loads a plugin of the administrator's, checks its hooks, and supplies what it has left out.

The scheduler selects plugins by the protocols of `base.py`, and some of those have two members. A plugin with `filter`
but without `explain` would match none of them, and would never be called.
"""

from __future__ import annotations

import importlib
import inspect
from collections import Counter
from collections.abc import Callable
from typing import Any, TypeVar

import numpy as np
from numpy.typing import NDArray

from master.scheduler.plugins import base
from master.scheduler.pods import PodInfo
from master.scheduler.snapshot import Floats, Ints, Mask, Snapshot

_T = TypeVar("_T", bound=np.generic)
# The declarations of the methods that make a class a plugin, and of those that only accompany a filter.
_HOOKS: tuple[Callable[..., Any], ...] = (
    base.QueueSortPlugin.order,
    base.PreEnqueuePlugin.hold,
    base.PreFilterPlugin.pre_filter,
    base.FilterPlugin.filter,
    base.PostFilterPlugin.post_filter,
    base.ScorePlugin.score,
    base.ReservePlugin.reserve,
    base.ReservePlugin.unreserve,
    base.PermitPlugin.permit,
    base.PreBindPlugin.pre_bind,
    base.BindPlugin.bind,
)
_COMPANIONS: tuple[Callable[..., Any], ...] = (base.FilterPlugin.explain, base.HintPlugin.wakes)
_ATTRIBUTES = {"weight": 1.0, "concerns": frozenset(base.What), "final": False, "local": False, "local_score": False}


class OwnPlugin:
    """Stands in for the class that a profile names as `module:Class`, and has each protocol whole or not at all.

    Raises:
        ValueError: when the class has no hook, or one that the scheduler could not call.
    """

    def __init__(self, path: str, handle: base.Handle) -> None:
        module, colon, attribute = path.partition(":")
        if not colon:
            raise ValueError("a plugin of your own is named as module:Class")
        self._plugin = plugin = getattr(importlib.import_module(module), attribute)(handle)
        self.name = str(getattr(plugin, "name", attribute))
        members = {each.__name__: method for each in (*_HOOKS, *_COMPANIONS) if (method := _method(plugin, each))}
        if not any(hook.__name__ in members for hook in _HOOKS):
            raise ValueError(f"it has none of the methods {', '.join(hook.__name__ for hook in _HOOKS)}")
        if "filter" in members:
            members = {"explain": self._explain, **members, "filter": self._filter}
        if "score" in members:
            members["score"] = self._score
        if members.keys() & {"reserve", "unreserve"}:
            members = {"reserve": lambda *_: None, "unreserve": lambda *_: None, **members}
        vars(self).update(members, **{name: getattr(plugin, name, default) for name, default in _ATTRIBUTES.items()})

    def _filter(self, pod: PodInfo, snapshot: Snapshot) -> Mask | None:
        # Integers are converted too, because numpy would take them for the numbers of rows.
        return self._array(self._plugin.filter(pod, snapshot), np.bool_, len(snapshot.nodes), "snapshot.nodes")

    def _score(self, pod: PodInfo, snapshot: Snapshot, rows: Ints) -> Floats | None:
        return self._array(self._plugin.score(pod, snapshot, rows), np.float64, len(rows), "rows")

    def _explain(self, _pod: PodInfo, _snapshot: Snapshot, rows: Ints) -> Counter[str]:
        return Counter({f"node(s) were ruled out by {self.name}": len(rows)})

    def _array(self, result: object, kind: type[_T], length: int, of: str) -> NDArray[_T] | None:
        """Convert a hook's result to an array of the given length, and let None pass."""
        array = None if result is None else np.asarray(result, kind)
        if array is not None and array.shape != (length,):
            raise ValueError(f"{self.name} must return None, or one value for each entry of {of}")
        return array


def _method(plugin: object, declared: Callable[..., Any]) -> Callable[..., Any] | None:
    """Return the plugin's method for a declaration, or None. Raise ValueError if it cannot be called as declared."""
    method: Any = getattr(plugin, declared.__name__, None)
    # A class that derives from a protocol inherits its empty methods.
    if method is None or getattr(method, "__func__", None) is declared:
        return None
    parameters, is_async = list(inspect.signature(declared).parameters), inspect.iscoroutinefunction(declared)
    problem = f"its method must be `{'async def' if is_async else 'def'} {declared.__name__}({', '.join(parameters)})`"
    try:
        inspect.signature(method).bind(*parameters[1:])
    except TypeError as error:
        raise ValueError(problem) from error
    if is_async != any(map(inspect.iscoroutinefunction, (method, inspect.unwrap(method)))):
        raise ValueError(problem)
    result: Callable[..., Any] = method
    return result
