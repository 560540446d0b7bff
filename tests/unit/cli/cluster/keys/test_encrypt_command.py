"""`kybern cluster encrypt` on folders."""

from __future__ import annotations

import pytest

from cli.cluster.keys.encryption_files import read_state
from kybern.config.encryption import Key, for_secrets, render
from kybern.errors import UserError
from tests.unit.cli.cluster.keys.site import MASTERS, KilledError, Site


@pytest.mark.slow
def test_every_master_can_always_read_what_the_others_write(site: Site) -> None:
    running = {master: read_state(site.root / master).rule for master in MASTERS}
    seen = set[object]()

    def kill_once(change: str) -> None:
        what, master = change.split()
        state = read_state(site.root / master)
        if what == "restart":
            running[master] = state.rule
        assert all(state.rule.writing in (None, *rule.keys) for rule in running.values())
        if state.pending and (change, state) not in seen:
            seen.add((change, state))
            raise KilledError

    site.after_change = kill_once
    for rotate, count in ((False, 1), (True, 2), (True, 3)):
        before = running["m1"].keys
        site.encrypt(rotate=rotate)
        assert running["m1"] == running["m2"]
        assert (len(running["m1"].keys), running["m1"].keys[-len(before) :]) == (count, before)
        assert running["m1"].writing == running["m1"].keys[0]
        assert site.saved_keys == set(running["m1"].keys)


def test_two_keys_of_one_name_are_not_overwritten(site: Site) -> None:
    for number, master in enumerate(MASTERS):
        key = Key("secretbox", "key1", bytes([number]) * 32)
        (site.root / master / "pki/encryption.key").write_text(render(for_secrets(key)))
    with pytest.raises(UserError, match="contradict"):
        site.encrypt()
