// A Service: where it can be reached, and who answers behind it.
import { html } from "../../vendor/preact.js";
import { selectorOf } from "../actions.js";
import { byId } from "../kinds.js";
import { useList } from "../lists.js";
import { Badge, Card, Facts, ListNote, Note } from "../parts/basics.js";
import { Link } from "../parts/link.js";
import { linkTo } from "../route.js";
import { Metadata } from "./general.js";

export function ServiceSummary({ object }) {
  const { metadata, spec, status = {} } = object;
  const balancers = (status.loadBalancer?.ingress ?? []).map((one) => one.ip ?? one.hostname);
  return html`
    <${Card} title="Addresses"><${Facts} of=${[
      ["Type", spec.type],
      ["Name", `${metadata.name}.${metadata.namespace}.svc`],
      ["Address", spec.clusterIP === "None" ? "None (headless)" : spec.externalName ?? spec.clusterIP],
      ["External IPs", [...balancers, ...(spec.externalIPs ?? [])].join(", ")],
      ["Ports", html`<${Ports} ports=${spec.ports ?? []} />`],
      ["Selector", selectorOf(object)],
    ]} /><//>
    <${Metadata} object=${object} />
    ${spec.type !== "ExternalName" && html`<${Answering} service=${object} />`}`;
}

function Ports({ ports }) {
  return html`<ul class="bare">${ports.map((port) => html`<li key=${`${port.port}${port.protocol}`}>
    ${port.name && `${port.name}: `}${port.port}/${port.protocol} → ${port.targetPort}${port.nodePort ? `, ${port.nodePort} on every node` : ""}</li>`)}</ul>`;
}

function Answering({ service: { metadata, spec } }) {
  const labels = `kubernetes.io/service-name=${metadata.name}`;
  const slices = useList(byId.value.get("endpointslices.discovery.k8s.io"), { namespace: metadata.namespace, labels, whole: true });
  const all = slices.all.value.flatMap(({ object }) => (object.endpoints ?? []).map((one) => ({ ...one, ports: object.ports ?? [] })));
  const ready = all.filter((one) => one.conditions?.ready !== false).length;
  const nobody = spec.selector ? "No pod matches its selector." : "It has no selector and no manual endpoints.";
  return html`<${Card} title=${all.length ? `Ready endpoints (${ready} of ${all.length})` : "Ready endpoints"} wide>
    <${ListNote} list=${slices} />
    ${!all.length ? slices.state.value === "live" && html`<${Note} tone="busy">${nobody}<//>` : html`<table class="plain">
      <thead><tr><th scope="col">Address</th><th scope="col">State</th><th scope="col">Pod</th><th scope="col">Node</th></tr></thead>
      <tbody>${all.map((one) => html`<tr key=${one.addresses[0]}>
        <th scope="row">${one.addresses.join(", ")}${one.ports.map((port) => `:${port.port}`).join("")}</th><td><${State} of=${one.conditions ?? {}} /></td>
        <td>${one.targetRef && html`<${Link} to=${linkTo("pods", one.targetRef.namespace, one.targetRef.name)}>${one.targetRef.name}<//>`}</td>
        <td>${one.nodeName && html`<${Link} to=${linkTo("nodes", "", one.nodeName)}>${one.nodeName}<//>`}</td>
      </tr>`)}</tbody></table>`}
  <//>`;
}

function State({ of }) {
  if (of.terminating) return html`<${Badge} tone="busy" word="Terminating" />`;
  return of.ready === false ? html`<${Badge} tone="bad" word="Not ready" />` : html`<${Badge} tone="good" word="Ready" />`;
}
