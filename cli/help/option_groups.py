"""The headings under which a long help page lists its rarer options. The others come first, under "Options"."""

from __future__ import annotations

from collections.abc import Mapping

GROUPS: Mapping[str, Mapping[str, str]] = {
    "compose up": {
        "Updating and rolling back": "--atomic --rollback --to --with-data --no-backup",
        "Which containers are replaced": "--always-recreate-deps --renew-anon-volumes --no-recreate --no-start",
        "Host names": "--https --route-labels",
        "Volumes and mounted files": "--mount --skip-mount --no-data --host-folders-on --volume-size",
        "Renaming and copying": "--rename --rename-from --copy-from",
        "If the command refuses": "--leave-behind --share --copy-again --force-conflicts",
        "Checking the conversion": "--output --strict --all-notes",
        "While it shows the logs": (
            "--attach --no-attach --attach-dependencies --abort-on-container-exit --abort-on-container-failure "
            "--exit-code-from --timestamps --no-log-prefix --no-color"
        ),
    },
}
