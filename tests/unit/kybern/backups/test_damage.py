"""Which of the errors of `restic check` are damage, and which are failed downloads."""

from __future__ import annotations

import pytest

from kybern.backups.damage import failed_download

PACK = "cb50a008bd" + "3" * 54


def not_loaded(reason: str) -> str:
    return f"Load(<data/{PACK[:10]}>, 100121, 0) failed: {reason}\nFatal: repository contains errors\n"


@pytest.mark.parametrize(
    "reason",
    [
        f"open /backups/orange/data/cb/{PACK}: permission denied",
        f'Get "https://s3.example.org/too-short/data/cb/{PACK}": net/http: TLS handshake timeout',
        "The specified bucket does not exist",
        "The Access Key Id you provided does not exist in our records.",
    ],
)
def test_a_fault_of_the_destination_is_no_damage_whatever_its_name(reason: str) -> None:
    assert failed_download(not_loaded(reason)) == reason


@pytest.mark.parametrize(
    "reason",
    [
        f"open /backups/shop/data/cb/{PACK}: no such file or directory",
        f"read /backups/shop/data/cb/{PACK}: input/output error",
        "file does not exist",
        "file is too short",
        "restic-file-too-short",
        "The specified key does not exist.",
        "The requested range is not satisfiable",
    ],
)
def test_a_fault_of_the_file_is_damage(reason: str) -> None:
    assert failed_download(not_loaded(reason)) == ""


def test_a_pack_that_the_destination_does_not_list_is_damage_in_any_wording() -> None:
    errors = not_loaded("Key not found")
    assert failed_download(f"pack {'e' * 64}: does not exist\n{errors}")
    assert failed_download(f"pack {PACK}: does not exist\n{errors}") == ""
