"""The guide on logins prints what it shows, and lets the right people in. It needs `oauth2-proxy` on the PATH."""

from __future__ import annotations

import io
import os
import re
import shutil
import tarfile
from pathlib import Path

import pytest

from kybern.command import run
from kybern.host.docker_engine import Engine
from lab.cluster.daemons import socket_path
from lab.cluster.state import Lab
from tests.fault.alerts.site import in_network_of
from tests.lab.guides.identity_provider import CLIENT_ID, CLIENT_SECRET, IdentityProvider
from tests.lab.guides.reader import check_guide
from tests.manual import ROOT
from tests.receivers import serving

pytestmark = [pytest.mark.lab, pytest.mark.timeout(900)]

PAGE = "docs/login.md"


def load_image(lab: Lab) -> None:
    """Give the nodes the program under the name of the image that the guide uses."""
    (reference,) = set(re.findall(r"image: (\S*oauth2-proxy\S*)", (ROOT / PAGE).read_text()))
    program, layer = shutil.which("oauth2-proxy"), io.BytesIO()
    assert program is not None, "install conda-forge's oauth2-proxy"
    with tarfile.open(fileobj=layer, mode="w", dereference=True) as archive:
        archive.add(program, "oauth2-proxy")
        # It needs no library, but the loader that the shell uses too.
        for path in re.findall(r"(/\S+) \(0x", run(["ldd", "/bin/sh"]).stdout):
            archive.add(path)
    for node in lab.file.nodes:
        engine = Engine(socket_path(lab, node, "docker"), timeout=120)
        engine.import_image(reference, layer.getvalue(), ["USER 65532", 'ENTRYPOINT ["/oauth2-proxy"]'])


def test_the_login_guide_shows_what_its_commands_print(lab: Lab, tmp_path: Path) -> None:
    load_image(lab)
    host = lab.file.masters[0]
    address, callback = str(lab.subnet.host(host)), "https://hello.example/oauth2/callback"
    with serving(in_network_of(lab, host, lambda: IdentityProvider(address, callback))) as provider:
        variables = {"ISSUER": provider.issuer, "CLIENT_ID": CLIENT_ID, "CLIENT_SECRET": CLIENT_SECRET}
        check_guide(lab, PAGE, tmp_path, variables | {"CHECK_LOGIN": os.fspath(Path(__file__).parent / "check-login")})
