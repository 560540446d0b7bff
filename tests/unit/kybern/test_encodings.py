"""Files as editors save them: parsers get the bytes, and all other text is UTF-8."""

import io
import json
from datetime import UTC, datetime
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from cli import replacing
from cli.cluster.users import accounts, renewal, tokens
from cli.commands import backup_maintenance, join
from cli.compose.convert.storage.local_files import expects_ignored_files
from cli.compose.errors import ComposeError
from cli.compose.images.docker_logins import login_for
from cli.compose.load.interpolation import env_file
from cli.compose.load.project import LoadOptions, load
from cli.shared import saved_keys
from cli.util.backup_access import passwords_for
from kybern.backups import keys
from kybern.client.kubeconfig import KubeconfigError, read_access
from kybern.errors import UserError
from kybern.host import docker_settings, installer

MARKED = pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be"])
KUBECONFIG = """\
current-context: büro
contexts: [{name: büro, context: {cluster: c, user: u}}]
clusters: [{name: c, cluster: {server: "https://127.0.0.1:6443"}}]
users: [{name: u, user: {USER}}]
"""


def saved(path: Path, text: str, encoding: str) -> Path:
    """Write a file with a byte order mark and CRLF."""
    path.write_text("\ufeff" + text, encoding, newline="\r\n")
    return path


@MARKED
def test_a_kubeconfig_reads_like_the_clean_one(tmp_path, encoding):
    assert read_access([saved(tmp_path / "config", KUBECONFIG.replace("USER", "token: t"), encoding)]).token == "t"


def test_a_kubeconfig_in_latin_1_is_refused_with_the_cause(tmp_path):
    (file := tmp_path / "config").write_text("kind: Config\n" + KUBECONFIG, "latin-1")
    with pytest.raises(KubeconfigError, match="line 2: this is not UTF-8 text"):
        read_access([file])


@MARKED
async def test_a_renewal_replaces_only_the_token(tmp_path, monkeypatch, encoding):
    now, later = (datetime(year, 1, 1, tzinfo=UTC) for year in (2030, 2031))
    monkeypatch.setattr(tokens, "claims_of", lambda _: Mock(expires=now))
    monkeypatch.setattr(accounts, "issue", AsyncMock(return_value=Mock(expires=later, token="new")))
    file = saved(tmp_path / "config", KUBECONFIG.replace("USER", "token: old"), encoding)
    assert await renewal.renew(Mock(), "old", [file]) == later
    expected = saved(tmp_path / "expected", KUBECONFIG.replace("USER", "token: new"), encoding)
    assert file.read_bytes() == expected.read_bytes()


def test_the_token_file_of_a_kubeconfig_is_utf_8(tmp_path):
    file = saved(tmp_path / "config", KUBECONFIG.replace("USER", "tokenFile: token"), "utf-8")
    saved(tmp_path / "token", "t\n", "utf-8")
    assert read_access([file]).token == "t"
    saved(tmp_path / "token", "t\n", "utf-16-le")
    with pytest.raises(KubeconfigError, match=r"tokenFile.*not UTF-8"):
        read_access([file])


@MARKED
def test_dockers_logins_read_like_the_clean_ones(tmp_path, monkeypatch, encoding):
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    saved(tmp_path / "config.json", '{"auths": {"a.example": {"auth": "dTpw"}}}\n', encoding)
    assert login_for("a.example") == "dTpw"


@MARKED
def test_dockers_settings_read_like_the_clean_ones(tmp_path, monkeypatch, encoding):
    file = tmp_path / "daemon.json"
    monkeypatch.setattr(installer, "DOCKER_SETTINGS", file)
    monkeypatch.setattr(docker_settings, "reload", lambda **_: "")
    docker_settings.note_change(saved(file, '{"debug": true, "live-restore": true}\n', encoding))
    assert installer._docker_settings() == {"debug": True, "live-restore": True}
    docker_settings.take_back(file)
    assert json.loads(file.read_text()) == {"debug": True}


@MARKED
def test_a_fault_in_a_compose_file_has_its_line_and_hint(tmp_path, encoding):
    with pytest.raises(ComposeError, match="line 2") as raised:
        load(LoadOptions([saved(tmp_path / "compose.yaml", "services:\n\tweb:\n", encoding)], name="shop"))
    assert "tabs" in raised.value.hint


@pytest.mark.parametrize(
    "read",
    [
        lambda file: passwords_for("/mnt/a", file).known,
        backup_maintenance._own_password,
        lambda file: join._token("", file),
        lambda file: env_file(file, {}),
        lambda file: installer._read(str(file)),
    ],
    ids=["password-file", "from-file", "token-file", "env", "installer"],
)
def test_other_text_is_utf_8_or_refused_with_the_cause(tmp_path, read):
    text, file = "A=a long pass § word, that is\n", tmp_path / "file"
    file.write_text(text, "utf-8")
    clean = read(file)
    assert read(saved(file, text, "utf-8")) == clean
    for encoding in ("utf-16-le", "utf-16-be"):
        with pytest.raises((UserError, ComposeError), match="not UTF-8 text") as raised:
            read(saved(file, text, encoding))
        assert str(file) in str(raised.value)
        assert "as UTF-8" in vars(raised.value)["hint"]


@pytest.mark.parametrize("errors", ["strict", "surrogateescape"])
@pytest.mark.parametrize(
    "read", [lambda: passwords_for("/mnt/a", None), lambda: backup_maintenance._own_password(Path("-"))]
)
def test_a_piped_password_in_utf_16_is_refused_with_the_cause(monkeypatch, errors, read):
    monkeypatch.setattr(saved_keys, "places", list)
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO("word\n".encode("utf-16")), "utf-8", errors))
    with pytest.raises(UserError, match="not UTF-8 text"):
        read()


def test_a_saved_password_in_utf_16_is_skipped_with_a_warning(tmp_path, monkeypatch, capsys):
    monkeypatch.setattr(saved_keys, "places", lambda: [tmp_path])
    (folder := tmp_path / "shop-abc").mkdir()
    saved(folder / "backup-password-1", "one", "utf-8")
    saved(folder / "backup-password-2", "two", "utf-16-le")
    assert passwords_for("/mnt/a", None, cluster_id="abc").known == ["one"]
    assert "backup-password-2, line 1: this is not UTF-8 text" in capsys.readouterr().err


def test_a_byte_order_mark_in_the_secret_stays_part_of_the_password():
    assert keys.text_of({"password": "\ufeffword\n".encode()}, "s", "password") == "\ufeffword"


def test_a_byte_order_mark_does_not_hide_the_first_line(tmp_path, monkeypatch):
    monkeypatch.setattr(replacing, "ETC", tmp_path)
    saved(tmp_path / "node.yaml", "name: n1\n", "utf-8")
    assert replacing.own_name("node") == "n1"
    (tmp_path / ".git").mkdir()
    saved(tmp_path / ".gitignore", "data\n", "utf-8")
    assert expects_ignored_files(tmp_path / "data")
