"""How a command ends."""

from __future__ import annotations

import sys
from unittest.mock import Mock

import pytest
import typer

from cli import main
from cli.main import run
from cli.util.compose_project import user_errors
from cli.util.exit_codes import invoke
from kybern.api.errors import Reason, StatusError
from kybern.daemon import StartupError
from kybern.errors import UserError


def ending(error: BaseException, cause: BaseException | None = None) -> int:
    """The exit code of a command that raises."""
    app = typer.Typer(pretty_exceptions_enable=False)

    @app.command()
    def command() -> None:
        raise error from cause

    return invoke(app, "kybern", [])


@pytest.mark.parametrize(
    ("error", "cause", "message"),
    [
        (UserError("no", "try yes"), None, "kybern: no\n  try yes\n"),
        (UserError("no"), OSError(), "kybern: no\n"),
        (StartupError("cannot read x"), PermissionError(), "kybern: cannot read x\n  does it need root?\n"),
        (
            PermissionError(13, "Permission denied", "x"),
            None,
            "kybern: x: permission denied\n  does it need root?\n",
        ),
        (OSError(28, "No space left on device"), None, "kybern: [Errno 28] No space left on device\n"),
    ],
)
def test_user_errors_are_printed_without_a_traceback(
    capsys: pytest.CaptureFixture[str], error: Exception, cause: Exception | None, message: str
) -> None:
    assert ending(error, cause) == 1
    assert capsys.readouterr().err == message


@pytest.mark.parametrize(
    ("refusal", "advice"),
    [
        (StatusError(401, Reason.UNAUTHORIZED, "Unauthorized"), "`kybern user renew NAME`"),
        (StatusError(403, Reason.FORBIDDEN, 'forbidden: User "ada" cannot get path "/configz"'), "your role"),
        (
            StatusError(403, Reason.FORBIDDEN, 'persistentvolumeclaims "data" is forbidden: exceeded quota'),
            "quota",
        ),
        (StatusError(422, Reason.INVALID, "spec: Forbidden: spec is immutable after creation"), "its present value"),
    ],
)
def test_a_refused_user_is_told_what_to_do(
    capsys: pytest.CaptureFixture[str], refusal: StatusError, advice: str
) -> None:
    assert ending(UserError(refusal.message), refusal) == 1
    hint = capsys.readouterr().err.partition("\n")[2]
    assert advice in hint


@pytest.mark.parametrize("code", [400, 401, 403, 404, 405, 409, 410, 413, 415, 422, 429, 500, 503, 504])
def test_no_refusal_is_passed_on_without_advice(capsys: pytest.CaptureFixture[str], code: int) -> None:
    refusal, inner = StatusError(code, "", "never"), UserError("db: never")
    inner.__cause__ = refusal
    for error, cause in ((refusal, None), (UserError("shop: db: never"), inner)):
        assert ending(error, cause) == 1
        _, advice = capsys.readouterr().err.splitlines()
        assert not any(word in advice for word in ("delete", "--force", "--all"))


def test_nobody_is_advised_to_ask_for_the_clusters_own_secrets(capsys: pytest.CaptureFixture[str]) -> None:
    ending(UserError('User "ada" cannot get resource "secrets" in API group "" in the namespace "kube-system"'))
    assert capsys.readouterr().err.endswith("ask an administrator to do it\n")


def test_a_report_of_refusals_names_just_the_missing_right(capsys: pytest.CaptureFixture[str]) -> None:
    denied = 'User "ada" cannot patch resource "services" in API group "" in the namespace "shop"'
    ending(UserError(f"service/a: {denied}\nservice/b: {denied}", "then import it again"))
    assert capsys.readouterr().err.splitlines()[2:] == [
        "  your role does not allow that; ask an administrator for the right to patch services in shop",
        "  then import it again",
    ]


def test_any_command_names_the_role_for_a_refused_push(capsys: pytest.CaptureFixture[str]) -> None:
    ending(UserError('User "ada" cannot create resource "images" in API group "kybern.io" at the cluster scope'))
    assert "kybern:image-pusher" in capsys.readouterr().err


def test_a_refusal_that_a_command_has_explained_gets_no_more_advice(capsys: pytest.CaptureFixture[str]) -> None:
    ending(UserError("there is no user ada"), StatusError(404, Reason.NOT_FOUND, "not found"))
    assert capsys.readouterr().err == "kybern: there is no user ada\n"


def test_ctrl_c_is_130() -> None:
    assert ending(KeyboardInterrupt()) == 130


def test_a_closed_standard_input_is_no_terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "stdin", None)
    monkeypatch.setattr(main, "gc", Mock())
    monkeypatch.setattr(main, "run", lambda _: int(sys.stdin.isatty()))
    assert main.main() == 0


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("cluster restore /backup m1 --password-file ./absent", "--password-file absent: no such file or directory"),
        ("cluster up m1 --sudo-password-file=folder", "--sudo-password-file folder: is a directory"),
        (
            "cluster up m1 --sudo-password-file binary",
            "--sudo-password-file binary, line 1: this is not UTF-8 text\n"
            "  save the file as UTF-8 in your editor, and try again",
        ),
        ("simulate absent", "cannot read absent: no such file or directory"),
    ],
)
def test_a_file_that_cannot_be_read_is_named_in_plain_words(line, message, tmp_path, monkeypatch, capsys) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "folder").mkdir()
    (tmp_path / "binary").write_bytes(b"\xff")
    assert (run(line.split()), capsys.readouterr().err) == (1, f"kybern: {message}\n")


def test_a_viewer_of_a_project_is_not_told_to_ask_for_its_secrets(capsys: pytest.CaptureFixture[str]) -> None:
    refusal = StatusError(403, Reason.FORBIDDEN, 'User "ada" cannot list resource "secrets" in API group ""')
    with pytest.raises(UserError) as raised, user_errors():
        raise refusal
    ending(raised.value, refusal)
    _, advice = capsys.readouterr().err.splitlines()
    assert "the role `edit`" in advice
