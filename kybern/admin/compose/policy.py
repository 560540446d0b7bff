"""All that `kybern apply --compose` and `kybern delete --compose` do differently than `kybern compose`."""

from __future__ import annotations

from dataclasses import dataclass, fields


@dataclass(frozen=True)
class Policy:
    """The defaults are those of `kybern compose`."""

    # Each tag gets a digest, and `pull_policy: always` looks it up again.
    pins_images: bool = True
    # A backup that fails stops the update.
    requires_backups: bool = True
    honours_failure_action: bool = True
    # A new project must get its external networks and volumes, and shares those that have a `name`.
    shares_by_name: bool = True
    # Pods are replaced in the file's order, a site is drained, and a service without a known port stops first.
    orders_like_compose: bool = True
    # A global service's volume is on each node, and a volume's `driver` counts.
    has_dockers_volumes: bool = True
    # A mounted file that only its owner may read stays so.
    keeps_files_private: bool = True
    # A deletion waits for the pods, keeps the way back, and deletes only the data that Docker would.
    deletes_like_compose: bool = True
    # Only new notes are shown, and only the objects that stand for something in the file.
    is_brief: bool = True


COMPOSE = Policy()
# Legacy (0.3.0): scripts rely on the effects that `kybern apply` and `kybern delete` were released with.
OLDER = Policy(**{each.name: False for each in fields(Policy)})
