"""Each command that can change stored files is an action of the simulation. A new command fails until it is sorted."""

import typer

from cli.main import application
from tests.property.master.volumes.actions import Actions
from tests.property.master.volumes.compose import Shop
from tests.property.master.volumes.exports import Exporter
from tests.property.master.volumes.leaving import Leaver
from tests.property.master.volumes.mixtures import TURNS
from tests.property.master.volumes.tenants import Tenants

# The action runs the command's own code.
RUN = {
    "compose up, compose scale": Leaver.update,
    "compose down": Shop.take_down,
    "compose start, compose restart": Leaver.start,
    "compose rm": Leaver.remove,
    "compose move-out": Leaver.move_out,
    "namespace export": Exporter.export,
    "namespace import": Exporter.import_again,
    "backup restore": Tenants.restore_namespace,
    "backup volume run": Tenants.back_up_all,
    "backup volume restore": Tenants.restore_claims,
    "volume import": Tenants.overwrite,
}
# The action makes the command's request to the daemons, or has its effect on a machine.
MODELLED = {
    "volume move": Actions.move,
    "volume convert": Actions.convert,
    "volume promote": Actions.promote,
    "volume purge": Actions.purge_deleted,
    "backup run": Actions.back_up,
    "backup remove": Exporter.remove_backup,
    "backup take-over, cluster restore": Actions.replace_cluster,
    "config set, config unset, config edit, cluster up": Tenants.change_trash_ttl,
    "cluster remove, reset": Actions.remove_node,
    "cluster reboot": Actions.reboot,
    "store snapshot restore, store recover, master recover, cluster recover": Actions.set_store_back,
}
LEFT_OUT = {
    "compose exec, compose run, compose cp, compose attach, cluster exec": "the user's own program writes",
    "cluster destroy": "it ends the cluster, so that no promise is left to check",
    "call": "it sends any RPC that the user writes",
    "backup check": "a repair is restic's work, and restic is a stand-in",
    "image push, image remove, compose build": "pushed images are no files of volumes",
}
CHANGE_NO_FILES = """
    logs, dashboard, examples, status, why, requests, timeline, simulate, install, up, init, upgrade,
    cluster add, cluster upgrade, cluster status, cluster logs, cluster lock-out, cluster replace-ca, cluster encrypt,
    config get, user add, user set-role, user renew, user list, user remove,
    compose ls, compose stats, compose port, compose images, compose wait,
    compose ps, compose history, compose logs, compose stop, compose pull, compose config, compose version,
    image list, alert test, alert list, alert silence, alert silences, alert unsilence,
    backup list, backup password, backup volume list, volume export, volume trash,
    token create, token list, token delete, join master, join node, certs master, certs node, certs renew,
    encryption status, encryption rewrite, master remove, master set-address,
    store status, store move-leader, store compact, store defrag, store join, store alarm list, store alarm disarm,
    store member list, store member add, store member remove, store member promote,
    store snapshot save, store snapshot verify, store snapshot compare, store snapshot status, store snapshot list
"""


def commands_in(group, prefix=""):
    """Also the hidden one."""
    for name, command in group.commands.items():
        yield from commands_in(command, f"{prefix}{name} ") if hasattr(command, "commands") else [prefix + name]


def test_every_command_is_sorted_once():
    commands = list(commands_in(typer.main.get_command(application())))
    listed = [name.strip() for names in (*RUN, *MODELLED, *LEFT_OUT, CHANGE_NO_FILES) for name in names.split(",")]
    assert (set(commands) - set(listed), set(listed) - set(commands)) == (set(), set())
    assert len(listed) == len(commands)


def test_the_action_of_each_command_has_a_turn():
    played = {action for mixture in TURNS for action, weight in mixture.weights.items() if weight}
    assert [names for names, action in (RUN | MODELLED).items() if action not in played] == []
