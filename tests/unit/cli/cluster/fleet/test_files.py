"""The files on the user's computer: the cluster file, the kubeconfig, and the wheel of the installed client."""

from __future__ import annotations

import base64
import io
import zipfile
from importlib import metadata
from pathlib import Path

import pytest

from cli.cluster.fleet.access import kubeconfig
from cli.cluster.fleet.access.kubeconfig import Credentials
from cli.cluster.fleet.planning import inventory
from cli.cluster.fleet.planning.inventory import Host, Inventory
from cli.cluster.fleet.upgrades import package
from kybern.client.kubeconfig import read_access
from kybern.errors import UserError
from kybern.struct import replace

FILE = """\
# Our machines.
name: shop
hosts:
  m1:  # in the basement
    ssh: root@a
    role: master
  n1: {ssh: "me@b:2222"}
settings:
"""


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("newline", ["\n", "\r\n"])
def test_the_cluster_file_keeps_comments_and_encoding(tmp_path: Path, encoding: str, newline: str) -> None:
    file = tmp_path / "cluster.yaml"
    file.write_bytes(FILE.replace("\n", newline).encode(encoding))
    before = inventory.load(file)
    assert before == Inventory("shop", {"m1": Host("root@a", "master"), "n1": Host("me@b:2222")})
    assert not inventory.save(file, before)
    after = replace(before, hosts={"m1": before.hosts["m1"], "n2": Host("c", "node")}, settings={"event_ttl": "7200"})
    assert inventory.save(file, after)
    assert inventory.load(file) == after
    assert f"# in the basement{newline}" in file.read_bytes().decode(encoding)


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ("role: master", "role: worker", "hosts.m1: Invalid enum value 'worker'"),
        ("role: master", "rol: master", "hosts.m1: Object contains unknown field `rol`"),
        ("role: master", "address: 10.0.0", "hosts.m1.address: '10.0.0' is not an IPv4 address"),
        ("root@a", "-oProxyCommand=x", "hosts.m1.ssh: '-oProxyCommand=x' is not a machine for ssh"),
        ("n1:", "m1:", "hosts.m1 is set twice, in lines 4 and 7"),
        ("n1:", "N_1:", "hosts: 'N_1' is not a name"),
        ("settings:", "settings: {acme.mail: a}", "did you mean acme.email"),
        ("settings:", "network: lan", "network: 'lan' is not an IPv4 network"),
    ],
)
def test_a_mistake_in_the_cluster_file_is_named(old: str, new: str, message: str) -> None:
    with pytest.raises(UserError) as error:
        inventory.parse(FILE.replace(old, new).encode())
    assert message in str(error.value)


def test_machines_of_the_command_line_are_added_and_none_is_dropped() -> None:
    wanted = inventory.with_hosts(inventory.parse(FILE.encode()), ["ssh://root@a", "c", "n1=me@moved"])
    assert {name: host.ssh for name, host in wanted.hosts.items()} == {"m1": "root@a", "n1": "me@moved", "c": "c"}
    with pytest.raises(UserError, match="c is given twice"):
        inventory.with_hosts(wanted, ["c", "c"])


def credentials(ca: str) -> Credentials:
    pem = f"-----BEGIN CERTIFICATE-----\n{ca}\n-----END CERTIFICATE-----\n"
    return Credentials(*(base64.b64encode(text.encode()).decode() for text in (pem, "certificate", f"key of {ca}")))


def add(files: list[Path], ca: str, servers: dict[str, str]) -> tuple[Path, str]:
    documents = kubeconfig.read(files)
    file, name = kubeconfig.place(documents, "kybern", credentials(ca))
    kubeconfig.write(file, kubeconfig.merged(documents[file], name, credentials(ca), servers))
    return file, name


def test_another_cluster_of_the_same_name_stays_in_the_kubeconfig(tmp_path: Path) -> None:
    files = [tmp_path / "new/config"]
    assert add(files, "old", {"": "https://a", "m1": "https://a"}) == (files[0], "kybern")
    before = read_access(files, "kybern/m1")
    for _ in range(2):
        assert add(files, "new", {"": "https://b"}) == (files[0], "kybern-2")
    assert read_access(files, "kybern/m1") == before
    assert read_access(files, "kybern-2").key == b"key of new"


def test_a_kubeconfig_stays_a_link_and_keeps_what_the_user_has_set(tmp_path: Path) -> None:
    real, link, missing = tmp_path / "real", tmp_path / "link", tmp_path / "missing"
    real.write_text("current-context: work\ncontexts: [{name: work, context: {cluster: w}}]\nclusters:\n")
    link.symlink_to(real)
    assert add([missing, link], "ca", {"": "https://a", "m1": "https://a"}) == (link, "kybern")
    real.write_text(real.read_text().replace("    user: kybern\n", "    user: kybern\n    namespace: shop\n"))
    missing.write_text("users: [{name: other}]")
    assert add([missing, link], "ca", {"": "https://b", "m2": "https://b"}) == (link, "kybern")
    (document,) = kubeconfig.read([link]).values()
    assert [context["name"] for context in document["contexts"]] == ["work", "kybern", "kybern/m2"]
    assert document["current-context"] == "work"
    assert read_access([link], "kybern").namespace == "shop"
    assert link.is_symlink()
    assert real.stat().st_mode & 0o777 == 0o600


@pytest.mark.parametrize("text", ["a: [", "- list", "clusters: 3"])
def test_a_damaged_kubeconfig_is_not_replaced(tmp_path: Path, text: str) -> None:
    (tmp_path / "config").write_text(text)
    with pytest.raises(UserError, match=str(tmp_path / "config")):
        kubeconfig.read([tmp_path / "config"])


def test_the_wheel_is_put_together_from_what_was_installed(tmp_path: Path) -> None:
    site, info = tmp_path / "lib/python3/site-packages", "kybern-1.0.dist-info"
    kept = ["kybern/a, b.py", f"{info}/METADATA", f"{info}/licenses/LICENSE", "../../../share/doc/README.md"]
    added = ["kybern/__pycache__/a.pyc", "../../../bin/kybern", f"{info}/direct_url.json", f"{info}/uv_cache.json"]
    for name in (*kept, *added):
        (site / name).parent.mkdir(parents=True, exist_ok=True)
        (site / name).write_text("Version: 1.0\n")
    (site / info / "RECORD").write_text("".join(f'"{name}",,\n' for name in (*kept, *added, f"{info}/RECORD")))
    distribution = metadata.Distribution.at(site / info)
    wheel = package.repack(distribution)
    with zipfile.ZipFile(io.BytesIO(wheel.data)) as archive:
        assert set(archive.namelist()) == {*kept[:3], "kybern-1.0.data/data/share/doc/README.md", f"{info}/RECORD"}
    assert wheel.name == "kybern-1.0-py3-none-any.whl"
    (site / kept[0]).unlink()
    with pytest.raises(UserError, match="No such file"):
        package.repack(distribution)


@pytest.mark.parametrize(("encoding", "newline"), [("utf-8", "\n"), ("utf-8-sig", "\r\n"), ("utf-16", "\r\n")])
@pytest.mark.parametrize("fields", ["", "# kybern-record: id=abc revision=1\nid: abc\nrevision: 2\n"])
def test_the_id_and_the_revision_are_no_fields(tmp_path: Path, encoding: str, newline: str, fields: str) -> None:
    file, text = tmp_path / "file", "# Ours.\nhosts:\n  m1: {ssh: a}\n"
    file.write_text(text + fields, encoding, newline=newline)
    before = inventory.parse(file.read_bytes())
    assert before.revision == (2 if fields else 0)
    for revision in (3, 4):
        inventory.save(file, after := replace(before, id="abc", revision=revision))
        assert inventory.load(file) == after
    assert file.read_bytes() == f"{text}# kybern-record: id=abc revision=4\n".replace("\n", newline).encode(encoding)


def test_a_damaged_id_is_not_taken_for_none() -> None:
    with pytest.raises(UserError, match="must be one line"):
        inventory.parse(b"name: a\n# kybern-record: id=abc")
