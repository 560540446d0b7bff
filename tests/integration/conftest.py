from __future__ import annotations

import gc
from collections.abc import Iterator

import pytest


@pytest.fixture(scope="module", autouse=True)
def collect_garbage() -> Iterator[None]:
    """Report a leaked socket in the module that leaked it, not in whichever test the collector interrupts later."""
    yield
    gc.collect()
    # What is left are modules and caches, which the next collection need not look at again.
    gc.freeze()
