"""Lets `kybern logs` and `why` take a Compose service by its name in the file."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from cli.util.kubeconfig import kind_and_name
from kybern.client.kubeconfig import Access


def named_object(access: Access, namespace: str, words: Sequence[str]) -> tuple[str, str, str]:
    """The kind and name of the object that the arguments name, and a service's container. Raises UserError."""
    if len(words) != 1 or "/" in words[0]:
        return *kind_and_name(words), ""
    # Imported here because it takes half a second.
    from cli.compose.cluster import objects, status  # noqa: PLC0415
    from cli.util import compose_project  # noqa: PLC0415

    with compose_project.user_errors():
        workloads = compose_project.run_with_client(access, "", namespace, partial(status.find_services, names=words))
    ((container, workload),) = workloads.items()
    return *objects.name_of(workload), container
