"""The top-level commands, in the order of `kybern --help`."""

# Each name is a function or a `typer.Typer` in the module of that name in `cli.commands`.
SECTIONS = {
    "Set up a cluster": ("cluster", "config", "user"),
    "Run applications": ("compose", "image", "logs", "dashboard", "examples"),
    "Find out what is wrong": ("status", "why", "requests", "alert", "timeline", "simulate"),
    "Keep data safe": ("backup", "volume", "namespace"),
    "On a server, as root": (
        "install",
        "up",
        "init",
        "token",
        "join",
        "upgrade",
        "certs",
        "encryption",
        "master",
        "store",
        "reset",
    ),
}
# The command for programs, which help does not show.
HIDDEN = ("call",)
# The subcommands that have modules of their own: by group and name, the module and its function or `typer.Typer`.
# The commands of a `typer.Typer` without a name are added to the group itself.
SUBCOMMANDS = {
    "backup": {
        "run": ("backup_run", "run"),
        "restore": ("backup_restore", "restore"),
        "": ("backup_maintenance", "maintenance"),
        "volume": ("backup_volume", "volume"),
    },
    "compose": {
        "up": ("compose_up", "up"),
        "down": ("compose", "down"),
        "ps": ("compose_view", "ps"),
        "ls": ("compose_usage", "ls"),
        "stats": ("compose_usage", "stats"),
        "history": ("compose_view", "history"),
        "logs": ("compose_view", "logs"),
        "exec": ("compose_run", "exec_in_service"),
        "attach": ("compose_scripts", "attach"),
        "run": ("compose_run", "run_service"),
        "cp": ("compose_run", "cp"),
        "stop": ("compose", "stop"),
        "start": ("compose", "start"),
        "restart": ("compose", "restart"),
        "scale": ("compose", "scale_services"),
        "wait": ("compose_scripts", "wait"),
        "port": ("compose_scripts", "port"),
        "images": ("compose_scripts", "images"),
        "rm": ("compose", "rm"),
        "pull": ("compose_up", "pull_images"),
        "build": ("compose_up", "build"),
        "config": ("compose_view", "config"),
        "move-out": ("compose", "move_out"),
        "version": ("compose", "version"),
    },
    "cluster": {
        "reboot": ("cluster_reboot", "reboot"),
        "lock-out": ("cluster_keys", "lock_out"),
        "replace-ca": ("cluster_keys", "replace_ca"),
        "encrypt": ("cluster_keys", "encrypt"),
    },
}
