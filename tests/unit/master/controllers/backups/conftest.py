import itertools

import pytest

from kybern.backups import keys


@pytest.fixture(autouse=True)
def same_passwords(monkeypatch):
    """Deriving keys from a new password is slow on purpose. With the same ones in each test, the results are cached."""
    numbers = itertools.count()
    monkeypatch.setattr(keys, "generate", lambda: f"generated-password-{next(numbers)}")


@pytest.fixture
def rig():
    """Replaced by `with_database`: the rig needs the virtual loop."""
