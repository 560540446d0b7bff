// Emptying a node, after a look at what its pods would lose.
import { html } from "../../vendor/preact.js";
import { useAllowed } from "../access.js";
import { useAnswer } from "../answers.js";
import { plural } from "../format.js";
import { byId, pathOf } from "../kinds.js";
import { Answered, Note } from "../parts/basics.js";
import { Confirm, runCommand } from "../parts/command.js";
import { ask } from "../parts/dialog.js";

const MAX_NAMED = 8;
const controllerOf = ({ metadata }) => metadata.ownerReferences?.find((owner) => owner.controller);
const mounts = (source) => (pod) => pod.spec.volumes?.some((volume) => volume[source]);
const LOSSES = [
  ["These pods are deleted, and nothing will replace them", (pod) => !controllerOf(pod)],
  ["These pods lose the files in their emptyDir volumes", mounts("emptyDir")],
  ["These pods have claims, and stay down if no other node has the data", mounts("persistentVolumeClaim")],
];

/** The button, for a user who may change the node. */
export function Drain({ node }) {
  const pods = byId.value.get("pods");
  const rights = [useAllowed("list", byId.value.get("nodes")), useAllowed("list", pods), useAllowed("create", pods, { subresource: "eviction" })];
  const open = () => ask(`Drain ${node}?`, ({ close }) => html`<${Question} node=${node} close=${close} />`);
  return rights.every(Boolean) && html`<button onClick=${open}>Drain</button>`;
}

function Question({ node, close }) {
  const answer = useAnswer(pathOf(byId.value.get("pods")), { fieldSelector: `spec.nodeName=${node}` });
  const act = () => runCommand(`Draining ${node}`, { action: "drain", node });
  return html`<${Answered} answer=${answer}>${({ items }) => {
    const leaving = items.filter((pod) => !["DaemonSet", "Node"].includes(controllerOf(pod)?.kind));
    return html`<${Confirm} danger verb="Drain" act=${act} close=${close}>
      <p>This cordons ${node} and evicts ${plural(leaving.length, "pod")}, one replica at a time and as disruption budgets allow. Uncordon stops the drain.</p>
      ${LOSSES.map(([text, applies]) => html`<${Loss} key=${text} text=${text} pods=${leaving.filter(applies)} />`)}
    <//>`;
  }}<//>`;
}

function Loss({ text, pods }) {
  const names = pods.slice(0, MAX_NAMED).map(({ metadata }) => `${metadata.namespace}/${metadata.name}`).join(", ");
  return pods.length > 0 && html`<${Note} tone="busy">${text}: ${names}${pods.length > MAX_NAMED && ` and ${pods.length - MAX_NAMED} more`}.<//>`;
}
