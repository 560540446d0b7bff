"""`kybern init`: a new cluster, with this machine as its first master."""

from __future__ import annotations

from typing import Annotated

import msgspec
import typer

from cli.cluster.host.identity import check_api_address
from cli.cluster.host.paths import CONFIG_DIR, DATA_DIR
from cli.cluster.host.single_machine import adapt_to_docker
from cli.cluster.host.systemd import service_manager, start_command
from cli.util.host_setup import can_start_alone, host_layout, join_instructions, set_up_master
from cli.util.kubeconfig import load_access
from cli.util.options import ApiAddressOption, DataOption, FolderOption, NodeOption, was_given
from cli.util.settings_notes import try_settings
from kybern.bootstrap import membership
from kybern.bootstrap.cluster_file import ClusterFile, Ports, check_name, parse_settings
from kybern.client.objects import ObjectsClient
from kybern.errors import UserError
from kybern.pki import utc_now
from kybern.struct import replace


def init(
    context: typer.Context,
    name: Annotated[str, typer.Option(help="Name of this master.")],
    address: Annotated[str, typer.Option(help="Address at which other machines reach this one.")],
    member: Annotated[
        list[str] | None,
        typer.Option(metavar="NAME=ADDRESS", help="Each master, including this one. Default: only this one."),
    ] = None,
    cluster_name: Annotated[str, typer.Option(help="Name of the cluster, for kubeconfigs and logs.")] = "kybern",
    endpoint: Annotated[
        str | None,
        typer.Option(metavar="https://HOST:PORT", help="Server address for kubeconfigs. Default: this master's."),
    ] = None,
    virtual_address: Annotated[
        str | None, typer.Option(help="An unused address of the masters' network, at which one of them always serves.")
    ] = None,
    pod_cidr: Annotated[str | None, typer.Option(help="Address range for pods.")] = None,
    service_cidr: Annotated[str | None, typer.Option(help="Address range for Services.")] = None,
    dns_address: Annotated[str | None, typer.Option(help="Service address of the cluster DNS.")] = None,
    domain: Annotated[str | None, typer.Option(help="DNS domain of the cluster's Services.")] = None,
    set_: Annotated[
        list[str] | None,
        typer.Option("--set", metavar="FIELD=VALUE", help="Another cluster setting, such as node_grace_period=20."),
    ] = None,
    rest_port: Annotated[int, typer.Option(help="Port of the Kubernetes REST API.", min=1, max=65535)] = 6443,
    grpc_port: Annotated[int, typer.Option(help="Port of the gRPC API.", min=1, max=65535)] = 6444,
    join_port: Annotated[int, typer.Option(help="Port for machines that want to join.", min=1, max=65535)] = 6445,
    folder: FolderOption = CONFIG_DIR,
    data: DataOption = DATA_DIR,
    force: Annotated[
        bool,
        typer.Option(
            "--force", help="On the only master: start over with new CAs, and keep its settings. Nodes must join again."
        ),
    ] = False,
    node: NodeOption = False,
    api_address: ApiAddressOption = "",
    tokens: Annotated[bool, typer.Option(help="Create tokens, and print the commands that add machines.")] = True,
) -> None:
    """Create a cluster, with this machine as its first master: certificates, configuration and a kubeconfig."""
    check_api_address(api_address)
    listed_members = membership.parse_pairs("--member", member or [])
    members = {check_name("--name", name): address, **listed_members}
    if members[name] != address:
        raise UserError(f"--member says that {name} is at {members[name]}, --address says {address}")
    overrides = {"pod_cidr": pod_cidr, "service_cidr": service_cidr, "dns_address": dns_address, "domain": domain}
    layout, forced = host_layout(context, folder, data, force=force)
    named = cluster_name if was_given(context, "cluster_name") else None
    before = membership.predecessor(layout.folder, name, named) if force else None
    base = before.cluster if before is not None else None
    cluster = parse_settings(set_ or [], base, name=named, virtual_address=virtual_address, **overrides)
    if node and before is None:
        cluster = adapt_to_docker(layout, cluster, set_ or [], typer.echo)
    numbers = {"rest": rest_port, "grpc": grpc_port, "join": join_port}
    given = {port: number for port, number in numbers.items() if was_given(context, f"{port}_port")}
    ports = replace(before.ports if before is not None else Ports(), **given)
    if before is not None and before.endpoint not in map(before.url_of, before.members.values()):
        endpoint = endpoint or before.endpoint
    file = ClusterFile(endpoint or f"https://{address}:{ports.rest}", members, cluster, ports, cluster.virtual_address)
    membership.init(file, name, layout, utc_now(), force=forced)
    typer.echo(f"{layout.folder}: created the cluster {cluster.name} with {name} as its first master.")
    daemons = set_up_master(layout, node=node, api_address=api_address, new_cluster=before is None)
    if len(members) % 2 == 0:
        typer.echo(f"Note: {len(members)} masters survive no more losses than {len(members) - 1}; use an odd number.")
    if can_start_alone(layout, members):
        if force:
            # Daemons that run would go on with the files that were replaced.
            service_manager(layout).stop(daemons[::-1])
        service_manager(layout).start(daemons)
        typer.echo("\n".join(join_instructions(layout, node="kybern-node" in daemons)) if tokens else "It is running.")
        api = ObjectsClient(load_access(layout.folder / "admin.kubeconfig", "", layout.folder))
        try_settings(api, {}, msgspec.to_builtins(cluster))
        return
    typer.echo("Next:")
    for peer in (m for m in members if m != name):
        typer.echo(f"  kybern certs master {peer} --out {peer}.tar")
        typer.echo(f"  there: kybern join master --bundle {peer}.tar")
    typer.echo("  kybern certs node NAME --address ADDRESS --out NAME.tar")
    typer.echo("  there: kybern join node --bundle NAME.tar")
    typer.echo(f"  {start_command(daemons)}")
    typer.echo(f"  export KUBECONFIG={layout.folder}/admin.kubeconfig; kubectl get nodes")
