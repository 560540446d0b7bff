"""`kybern cluster lock-out`, `replace-ca` and `encrypt`: the commands that replace keys on all machines."""

from __future__ import annotations

import dataclasses
from typing import Annotated

import typer

from cli.cluster.fleet.planning.inventory import DEFAULT_FILE
from cli.cluster.fleet.up import Request
from cli.cluster.keys import encrypt_command, lock_out_command, replace_ca_command
from cli.cluster.users import accounts
from cli.util import machines
from cli.util.confirmation import YesOption
from cli.util.machines import FileOption, HostKeysOption, PasswordOption, TargetKubeconfigOption, say
from kybern.bootstrap.certificates import ADMIN_USER
from kybern.errors import UserError

PauseOption = Annotated[
    int, typer.Option(metavar="SECONDS", min=60, help="The time that pods get to read a new CA or token.")
]
LeaveBehindOption = Annotated[
    bool, typer.Option("--leave-behind", help="Continue without the nodes that ssh does not reach, even if they run.")
]


def lock_out(
    users: Annotated[
        list[str] | None,
        typer.Argument(metavar="USER...", help=f"The laptop's user, or {ADMIN_USER} if it had only the shared key."),
    ] = None,
    ssh_keys: Annotated[
        list[str] | None,
        typer.Option("--ssh-key", metavar="KEY", help="Its key's comment, fingerprint or .pub file. Repeatable."),
    ] = None,
    no_ssh_key: Annotated[bool, typer.Option("--no-ssh-key", help="It has no key that opens the machines.")] = False,
    pause: PauseOption = replace_ca_command.DEFAULT_PAUSE,
    leave_behind: LeaveBehindOption = False,
    yes: YesOption = False,
    file: FileOption = DEFAULT_FILE,
    kubeconfig: TargetKubeconfigOption = None,
    accept_host_keys: HostKeysOption = False,
    sudo_password_file: PasswordOption = None,
) -> None:
    """Lock a stolen laptop out, and replace the keys that it could read.

    It takes the laptop's SSH key out of all machines, removes its user, holds the backups, and replaces the CAs, the
    encryption key and the backups' password. It ends with the steps that only you can take. Without arguments, it
    continues an interrupted run, or else lists the users and the SSH keys.
    """
    if ssh_keys and no_ssh_key:
        raise UserError("give either --ssh-key or --no-ssh-key")
    for name in set(users or ()) - {ADMIN_USER}:
        accounts.check_name(name)
    wanted = machines.existing(file)
    theft = lock_out_command.Theft(users or (), ssh_keys or (), no_ssh_key)
    options = replace_ca_command.Options(machines.asking(wanted.name, yes=yes), pause, leave_behind)
    machines.run(
        Request(wanted, file, machines.kubeconfigs(kubeconfig)),
        dataclasses.replace(machines.login_for(wanted, file, accept_host_keys, sudo_password_file), notes_keys=True),
        lambda request, reached: lock_out_command.lock_out(theft, request, reached, options, say),
    )


def replace_ca(
    pause: PauseOption = replace_ca_command.DEFAULT_PAUSE,
    leave_behind: LeaveBehindOption = False,
    yes: YesOption = False,
    file: FileOption = DEFAULT_FILE,
    kubeconfig: TargetKubeconfigOption = None,
    accept_host_keys: HostKeysOption = False,
    sudo_password_file: PasswordOption = None,
) -> None:
    """Replace the CAs, and revoke every old credential.

    It replaces both CAs and the key of service account tokens, while pods keep running. Run it again after an
    interruption, or when a node that was off is back: it then only finishes the last replacement.
    """
    wanted = machines.existing(file)
    options = replace_ca_command.Options(machines.asking(wanted.name, yes=yes), pause, leave_behind)
    machines.run(
        Request(wanted, file, machines.kubeconfigs(kubeconfig)),
        machines.login_for(wanted, file, accept_host_keys, sudo_password_file),
        lambda request, reached: replace_ca_command.replace_cas(request, reached, options, say),
        action="replacing the CAs",
    )


def encrypt(
    rotate: Annotated[
        bool, typer.Option("--rotate", help="Replace the key. Without this, only masters that share no key get one.")
    ] = False,
    file: FileOption = DEFAULT_FILE,
    accept_host_keys: HostKeysOption = False,
    sudo_password_file: PasswordOption = None,
) -> None:
    """Give all masters a new key for the Secrets in the store.

    The masters restart one at a time, and the key is saved beside your kubeconfig. After an interruption, run it again.
    """
    wanted = machines.existing(file)
    machines.run(
        Request(wanted, file, machines.kubeconfigs(None)),
        machines.login_for(wanted, file, accept_host_keys, sudo_password_file),
        lambda request, reached: encrypt_command.encrypt(request, reached, say, rotate=rotate),
        action="changing the encryption key",
    )
