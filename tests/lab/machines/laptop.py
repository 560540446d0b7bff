"""A user's own computer beside the hosts: an account without root, with ssh, Docker and kubectl."""

from __future__ import annotations

import shlex
import shutil
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

from tests.lab.machines import packages
from tests.lab.machines.hosts import CHECKOUT, ENVIRONMENT, PATH, TIMEOUT, Host

USER, HOME = "visitor", "/var/visitor"


@dataclass
class Laptop:
    """Commands are typed in a copy of the examples, in the user's home folder."""

    host: Host

    def set_up(self, key: Path) -> None:
        packages.add_clients(self.host)
        self.host(f"groupadd --force docker; useradd --create-home --home-dir {HOME} --groups docker {USER}")
        (self.home / ".ssh").mkdir(mode=0o700)
        shutil.copy(key, self.home / ".ssh")
        self.host(f"cp -r /{CHECKOUT}/examples {HOME}; chown -R {USER}: {HOME}")

    def install(self) -> None:
        """Install the checkout's wheel as pipx does, but with the libraries of the tests' environment."""
        library = ENVIRONMENT / packages.LIBRARY.relative_to(sys.prefix)
        self(f"""set -e; {packages.PYTHON} -m venv --without-pip .local
            echo {library} >$(echo .local/lib/python3.*/site-packages)/tested.pth
            .local/bin/python -m pip -qq install --no-index --no-deps --ignore-installed --no-compile kybern-*.whl
            rm kybern-*.whl""")

    def clone(self) -> None:
        """Make the home folder a clone. There is no package index, so pipx shares the tests' libraries."""
        library = ENVIRONMENT / packages.LIBRARY.relative_to(sys.prefix)
        self.host(f"cp -r /{CHECKOUT}/. {HOME}; chown -R {USER}: {HOME}")
        self(f"""set -e; shared=$(pipx environment --value PIPX_SHARED_LIBS)
            {packages.PYTHON} -m venv --without-pip $shared
            ln -s {library}/* $shared/lib/python3.*/site-packages
            rm $shared/lib/python3.*/site-packages/*kybern*
            mkdir -p .local/bin .config/pip
            cp {ENVIRONMENT}/bin/pip $shared/bin
            cp {ENVIRONMENT}/bin/protoc-gen-* .local/bin
            sed -i "s|{sys.prefix}|$shared|" $shared/bin/pip .local/bin/*
            # pip reads no-build-isolation inverted.
            printf '[global]\\nno-index = yes\\nno-build-isolation = no\\ncompile = no\\n' >.config/pip/pip.conf""")

    @property
    def home(self) -> Path:
        """The user's home folder, as the tests reach it."""
        return self.host.root / HOME[1:]

    def line(self, command: str) -> str:
        """What root types to run a command as the user."""
        user = f"setpriv --reuid={USER} --regid={USER} --init-groups env HOME={HOME} PATH={HOME}/.local/bin:{PATH}"
        return f"{user} PIPX_DEFAULT_PYTHON={packages.PYTHON} bash -c {shlex.quote(f'cd; {command}')}"

    def run(self, command: str, timeout: float = TIMEOUT) -> subprocess.CompletedProcess[str]:
        return self.host.run(self.line(command), timeout)

    def __call__(self, command: str, timeout: float = TIMEOUT) -> str:
        """The output of a command that must succeed."""
        return self.host(self.line(command), timeout)

    def wait_until(self, check: str) -> None:
        """Wait until a shell condition holds for the user."""
        self.host.wait_until(self.line(check))
