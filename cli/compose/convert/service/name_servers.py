"""Converts `dns`, `dns_search` and `dns_opt`."""

from __future__ import annotations

from cli.compose.convert.service.pod_builder import PodBuilder
from cli.compose.errors import ComposeError
from cli.compose.load.definitions import fields_of, network_owner
from kybern.api.records.compose.docker_network import DNS_SERVERS, MAX_DNS_SERVERS
from kybern.api.syntax import names


def read(pod: PodBuilder) -> None:
    """Let the service's own servers answer for the names outside the cluster.

    Raises:
        ComposeError: when a server is neither an address nor a service.
    """
    fields = pod.fields
    written = list(dict.fromkeys(filter(None, fields.texts("dns"))))
    servers = [_server(pod, text) for text in written[:MAX_DNS_SERVERS]]
    if written[MAX_DNS_SERVERS:]:
        pod.note("dns", f"only the first {MAX_DNS_SERVERS} servers are asked")
    # Servers with an IP address also go into `dnsConfig`, so the container can ask them while its node's agent
    # restarts.
    addresses = [server for server in servers if not names.ip_address(server)]
    searches = list(dict.fromkeys(filter(None, fields.texts("dns_search"))))
    options = [dict(zip(("name", "value"), o.split(":", 1), strict=False)) for o in fields.texts("dns_opt")]
    dns_config = {"nameservers": addresses, "searches": searches, "options": options}
    if given := {key: value for key, value in dns_config.items() if value}:
        pod.spec["dnsConfig"] = given
    if servers and pod.definition.get("network_mode") == "host":
        pod.note("dns", f"{', '.join(written)}: on the host's network, they are asked only if the cluster's DNS fails")
    elif servers:
        pod.annotations[DNS_SERVERS] = ",".join(servers)


def _server(pod: PodBuilder, text: str) -> str:
    """Return the label of the service that a name or a fixed address stands for, or else the address."""
    project, labels = pod.building.project, pod.building.labels
    for name in project.services:
        attachments = fields_of(project, name).named("networks").values()
        fixed = [each.text(key) for each in attachments for key in ("ipv4_address", "ipv6_address")]
        if text in (name, *fixed):
            return labels[network_owner(project, name)]
    if names.ip_address(text):
        raise ComposeError(f"{pod.fields.path}.dns must have IP addresses or names of services, not {text!r}")
    return text
