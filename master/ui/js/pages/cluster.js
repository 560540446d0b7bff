// The cluster itself: its machines, certificates, pushed images and users.
import { html } from "../../vendor/preact.js";
import { useAllowed } from "../access.js";
import { useAnswer, useNodeStats, useSummary } from "../answers.js";
import { age, bytes, day, now } from "../format.js";
import { byId } from "../kinds.js";
import { Age, Answered, Badge, Card, Loading, Meter, Table } from "../parts/basics.js";
import { Link } from "../parts/link.js";
import { linkTo, route } from "../route.js";
import { NextStep, ObjectLink } from "./why.js";

const IMAGES = { id: "images", group: "kybern.io", plural: "images" };
// Each is a question to a node.
const MAX_MEASURED = 30;
const every = 60_000;

export function Cluster() {
  return html`<h1>Cluster</h1><${Machines} /><${Certificates} /><${Images} /><${People} />`;
}

function Listing({ title, answer, cells, columns, empty, next }) {
  return html`<${Card} title=${title}><${Answered} answer=${answer}>${({ items, unseen = [] }) => html`
    <${Table} columns=${columns} rows=${items.map(cells)} empty=${empty} />
    ${unseen.length > 0 && html`<p class="small">Not seen: ${unseen.join(", ")}.</p>`}
    ${next && html`<div class="explained"><${NextStep} of=${next} /></div>`}`}<//><//>`;
}

function Machines() {
  const answer = useSummary("machines", "", { may: useAllowed("list", byId.value.get("nodes")) });
  const reboot = ({ rebootPhase, rebootDue }) => {
    if (rebootPhase || rebootDue) return html`<${Badge} tone="busy" word=${rebootPhase || `Pending for ${age(rebootDue)}`} />`;
    return answer.value.unseen.includes("kybern-reboots") ? "Unknown" : "None reported";
  };
  const cells = (machine, index) => [
    machine.isNode ? html`<${Link} to=${linkTo("nodes", "", machine.name)}>${machine.name}<//>` : machine.name,
    html`<${Badge} tone=${machine.ready ? "good" : "bad"} word=${machine.ready ? "Ready" : "Not ready"} />`,
    [machine.isMaster && "master", machine.isNode && "node"].filter(Boolean).join(", "),
    machine.address,
    html`<${Disk} machine=${machine} isAsked=${machine.isNode && machine.ready && index < MAX_MEASURED} />`,
    reboot(machine),
  ];
  const next = answer.value?.items.some((one) => one.rebootDue) && { text: "Reboot the machines one at a time", command: "kybern cluster reboot" };
  return html`<${Listing} title="Machines" answer=${answer} columns=${["Name", "State", "Role", "Address", "Disk", "Reboot"]} cells=${cells} empty="There are no machines." next=${next} />`;
}

function Disk({ machine, isAsked }) {
  const { value, error } = useNodeStats(isAsked && machine.name, useAllowed("get", byId.value.get("nodes"), { subresource: "proxy" }));
  if (!value && !error) return html`<${Loading} />`;
  const { capacityBytes: size = machine.diskBytes, availableBytes: free = machine.diskFreeBytes } = value?.node?.fs ?? {};
  return size ? html`<${Meter} share=${1 - free / size} label="Disk of ${machine.name}" text="${bytes(free)} free of ${bytes(size)}" />` : "Not measured";
}

function Certificates() {
  const { ns: namespace = "" } = route.value.query;
  const answer = useSummary("certificates", namespace, { every, may: useAllowed("list", byId.value.get("secrets"), { namespace }) });
  const cells = ({ names, object, expires, automatic }) => [
    names.join(", ") || "No name",
    html`<${ObjectLink} of=${object} /><span class="why">${object.namespace}</span>`,
    html`${day(expires)} ${Date.parse(expires) > now.value ? html`<span class="small">in ${age(now.value, Date.parse(expires))}</span>` : html`<${Badge} tone="bad" word="Expired" />`}`,
    automatic ? "Yes" : "No",
  ];
  return html`<${Listing} title="Certificates" answer=${answer} columns=${["For", "Where", "Expires", "Renewed by Kybern"]} cells=${cells} empty="There are no certificates." />`;
}

function Images() {
  const answer = useAnswer("/kybern/v1/images", {}, { every, may: useAllowed("list", IMAGES) });
  const cells = (image) => [image.name, bytes(image.size), image.platforms.join(", "), image.copies, html`<${Age} time=${image.pushed} /> ago by ${image.user}`];
  return html`<${Listing} title="Pushed images" answer=${answer} columns=${["Image", "Size", "Platforms", "Copies", "Pushed"]} cells=${cells}
    empty=${html`No image has been pushed. <code>kybern image push IMAGE</code> needs no registry.`} />`;
}

function People() {
  const answer = useSummary("users", "", { every, may: useAllowed("list", byId.value.get("clusterrolebindings.rbac.authorization.k8s.io")) });
  const cells = ({ name, rights, expires, state }) => [name, rights.map(({ role, namespace }) => `${role} in ${namespace || "all namespaces"}`).join(", "), expires && day(expires), state];
  const next = { text: "Add a person", command: "kybern user add NAME --role view --namespace NAMESPACE" };
  return html`<${Listing} title="People with access" answer=${answer} columns=${["Name", "Roles", "Expires", "State"]} cells=${cells} empty="There are no users." next=${next} />`;
}
