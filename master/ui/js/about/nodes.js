// A node: how much of it is promised to pods, what it says of itself, and its pods.
import { html } from "../../vendor/preact.js";
import { useAllowed } from "../access.js";
import { useNodeStats } from "../answers.js";
import { bytes, cores, quantity } from "../format.js";
import { byId } from "../kinds.js";
import { useList } from "../lists.js";
import { Card, Facts, ListNote, Meter } from "../parts/basics.js";
import { Usage } from "./usage.js";
import { Conditions, Metadata } from "./general.js";
import { Pods } from "./pods.js";

export function NodeSummary({ object }) {
  const { metadata, spec = {}, status = {} } = object;
  const fields = `spec.nodeName=${metadata.name}`;
  const pods = useList(byId.value.get("pods"), { fields, whole: true });
  const disk = useNodeStats(metadata.name, useAllowed("get", byId.value.get("nodes"), { subresource: "proxy" })).value?.node?.fs;
  const info = status.nodeInfo ?? {};
  return html`
    <${Card} title="Requested by pods"><${ListNote} list=${pods} />
      ${!pods.error.value && html`<${Promised} pods=${pods.all.value.map((row) => row.object)} allocatable=${status.allocatable ?? {}} />`}<//>
    <${Usage} kind="nodes" namespace="" name=${metadata.name} />
    <${Card} title="Host"><${Facts} of=${[
      ["Addresses", (status.addresses ?? []).map((one) => one.address).join(", ")],
      ["Disk", disk && html`<${Meter} share=${1 - disk.availableBytes / disk.capacityBytes} label="Disk" text="${bytes(disk.availableBytes)} free of ${bytes(disk.capacityBytes)}" />`],
      ["Pod CIDR", spec.podCIDR],
      ["System", info.osImage],
      ["Kernel", info.kernelVersion],
      ["Runtime", info.containerRuntimeVersion],
      ["Agent", info.kubeletVersion],
      ["Taints", (spec.taints ?? []).map((one) => `${one.key}${one.value ? `=${one.value}` : ""}:${one.effect}`).join(", ")],
    ]} /><//>
    <${Pods} which=${{ fields }} />
    <${Conditions} object=${object} /><${Metadata} object=${object} />`;
}

function Promised({ pods, allocatable }) {
  const live = pods.filter((pod) => !["Succeeded", "Failed"].includes(pod.status?.phase));
  const sum = (name) => live.flatMap((pod) => pod.spec.containers).reduce((total, one) => total + quantity(one.resources?.requests?.[name]), 0);
  const rows = [
    ["CPU", sum("cpu"), quantity(allocatable.cpu), cores],
    ["Memory", sum("memory"), quantity(allocatable.memory), bytes],
    ["Pods", live.length, quantity(allocatable.pods), String],
  ];
  return html`<${Facts} of=${rows.map(([name, used, of, show]) => [name, of > 0 && html`<${Meter} share=${used / of} label=${name} text="${show(used)} of ${show(of)}" />`])} />`;
}
