"""The command in a shell whose locale or variables are not UTF-8."""

import os
import subprocess
import sys
from pathlib import Path

import pytest


def config(folder, service, variables):
    (folder / "compose.yaml").write_text(f"name: shop\nservices:\n  web: {{image: nginx, {service}}}")
    command = [str(Path(sys.executable).with_name("kybern")), "compose", "up", "-o", "yaml"]
    environment = {b"PATH": os.environb[b"PATH"], b"HOME": bytes(folder), **variables}
    return subprocess.run(command, cwd=folder, env=environment, capture_output=True, check=False)


def test_output_is_utf_8_in_an_ascii_locale():
    program = "from cli import main; main.run = lambda _: print('b\\xe4r'); main.main()"
    environment = {"LC_ALL": "C", "PYTHONUTF8": "0"}
    assert subprocess.check_output([sys.executable, "-c", program], env=environment) == "bär\n".encode()


@pytest.mark.parametrize("service", ["environment: [NAME]", "command: [echo, '${NAME}']"])
def test_a_variable_that_is_no_text_is_named(tmp_path, service):
    done = config(tmp_path, service, {b"NAME": "bär".encode("latin-1")})
    assert done.returncode == 1
    assert b"the shell's variable NAME is not UTF-8 text" in done.stderr


def test_such_a_variable_does_not_matter_while_it_is_unused(tmp_path):
    assert config(tmp_path, "", {b"NAME": "bär".encode("latin-1")}).returncode == 0
