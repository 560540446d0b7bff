"""Let's Encrypt refuses the addresses of examples."""

import pytest

from kybern.config import changes, settings
from kybern.config.models import Cluster


def test_an_example_address_is_refused_only_when_it_is_new_to_lets_encrypt():
    stored = settings.overlay(Cluster(), {"acme": {"email": "admin@Example.org"}})
    private = settings.overlay(stored, {"acme": {"directory": "https://ca.example/directory"}})
    for old in (Cluster(), private):
        with pytest.raises(ValueError, match=r"acme\.email: Let's Encrypt refuses addresses at example\.org"):
            changes.check_values(old, stored)
    changes.check_values(Cluster(), private)
    changes.check_values(stored, settings.overlay(stored, {"event_ttl": 60}))
