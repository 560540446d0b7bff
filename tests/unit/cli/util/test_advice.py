"""A command that a message advises acts on the same project, files and cluster as the one that was typed."""

from pathlib import Path

import pytest

from cli.compose.notes import Note, Weight
from cli.util import compose_project
from cli.util.claims import claim_name
from cli.util.compose_selection import Selection
from kybern.errors import UserError

STAGING = Selection(name="staging")
FAR = Selection(name="a", namespace="b", context="far")


@pytest.mark.parametrize(
    ("selection", "text", "expected"),
    [
        (Selection(), "`kybern compose down`", "`kybern compose down`"),
        (
            STAGING,
            "`kybern compose down; kubectl delete pvc db; kybern compose up`",
            "`kybern compose -p staging down; kubectl delete pvc db; kybern compose -p staging up`",
        ),
        (STAGING, "`a`; kybern compose runs `b`", "`a`; kybern compose runs `b`"),
        (FAR, "`kybern compose start`", "`kybern compose --context far -n b -p a start`"),
        (
            FAR,
            "`kybern compose stop db && kybern volume move b/db --to n2 && kybern compose up -d`",
            "`kybern compose --context far -n b -p a stop db && kybern volume move b/db --to n2 --context far && "
            "kybern compose --context far -n b -p a up -d`",
        ),
        (FAR, "`docker compose up`", "`docker compose -p a up`"),
        (FAR, "`kubectl delete pvc db`", "`kubectl --context far delete pvc db`"),
        (FAR, "`kybern compose -p old down`", "`kybern compose --context far -p old down`"),
        (
            Selection([Path("my app.yaml")], profiles=["*", "tools"], env_files=[Path("test.env")]),
            "`docker compose up`",
            "`docker compose -f 'my app.yaml' --env-file test.env --profile tools up`",
        ),
    ],
)
def test_advice_repeats_the_options_in_steps_notes_and_errors(selection, text, expected, monkeypatch, capsys):
    def work(_client, output):
        output.line(text)
        output.notes([Note("", "volumes", text, Weight.DATA)])
        raise UserError(text, text)

    monkeypatch.setattr(Selection, "access", lambda _: None)
    monkeypatch.setattr(compose_project, "run_with_client", lambda *arguments: arguments[3](None))
    with pytest.raises(UserError) as raised:
        selection.act("shop", work)
    assert (str(raised.value), raised.value.hint) == (expected, expected)
    assert capsys.readouterr() == (f"{expected}\n", f"Data:\n  volumes: {expected}\n")


def test_a_compose_volume_in_the_place_of_a_claim_leads_to_the_claims_name():
    with pytest.raises(UserError) as raised:
        claim_name("db_data")
    assert raised.value.hint.startswith("did you mean db-data? ")
