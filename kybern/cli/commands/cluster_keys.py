"""`kybern cluster replace-ca` and `kybern cluster encrypt`: the commands that replace keys on all machines."""

from __future__ import annotations

from typing import Annotated

import typer

from kybern.admin.fleet.inventory import DEFAULT_FILE
from kybern.admin.fleet.up import Request
from kybern.admin.keys import encrypting, replacing_cas
from kybern.cli.util import machines
from kybern.cli.util.confirmation import YesOption
from kybern.cli.util.machines import FileOption, HostKeysOption, PasswordOption, TargetKubeconfigOption, say


def replace_ca(
    pause: Annotated[
        int, typer.Option(metavar="SECONDS", min=60, help="The time that pods get to read a new CA or token.")
    ] = replacing_cas.DEFAULT_PAUSE,
    leave_behind: Annotated[
        bool, typer.Option("--leave-behind", help="Go on without the nodes that ssh does not reach, even if they run.")
    ] = False,
    yes: YesOption = False,
    file: FileOption = DEFAULT_FILE,
    kubeconfig: TargetKubeconfigOption = None,
    accept_host_keys: HostKeysOption = False,
    sudo_password_file: PasswordOption = None,
) -> None:
    """Replace the CAs, and end every old credential.

    It replaces both CAs and the key of service account tokens, while pods keep running. Run it again after an
    interruption, or when a node that was off is back: it then only finishes the last replacement.
    """
    wanted = machines.existing(file)
    options = replacing_cas.Options(machines.asking(wanted.name, yes=yes), pause, leave_behind)
    machines.run(
        Request(wanted, file, machines.kubeconfigs(kubeconfig)),
        machines.login_for(wanted, file, accept_host_keys, sudo_password_file),
        lambda request, reached: replacing_cas.replace_cas(request, reached, options, say),
        action="replacing the CAs",
    )


def encrypt(
    rotate: Annotated[bool, typer.Option("--rotate", help="Replace the key if encryption is on already.")] = False,
    file: FileOption = DEFAULT_FILE,
    accept_host_keys: HostKeysOption = False,
    sudo_password_file: PasswordOption = None,
) -> None:
    """Encrypt the Secrets in the store, on all masters.

    The masters restart one at a time. After an interruption, run it again.
    """
    wanted = machines.existing(file)
    machines.run(
        Request(wanted, file, []),
        machines.login_for(wanted, file, accept_host_keys, sudo_password_file),
        lambda request, reached: encrypting.encrypt(request.inventory, reached, say, rotate=rotate),
        action="changing the encryption key",
    )
