// What every object has: owner, labels, annotations and conditions; and the plain values of a kind that nobody here knows.
import { html } from "../../vendor/preact.js";
import { kindOf } from "../kinds.js";
import { Age, Badge, Card, Facts } from "../parts/basics.js";
import { Link } from "../parts/link.js";
import { linkTo } from "../route.js";

export function General({ object }) {
  const plain = ["spec", "status"].flatMap((part) =>
    Object.entries(object[part] ?? {}).filter(([, value]) => typeof value !== "object").map(([name, value]) => [name, String(value)]),
  );
  return html`${plain.length > 0 && html`<${Card} title="Values"><${Facts} of=${plain} /><//>`}
    <${Conditions} object=${object} /><${Metadata} object=${object} />`;
}

export function Metadata({ object: { metadata } }) {
  const owners = (metadata.ownerReferences ?? []).map((owner) => html`<${Owner} key=${owner.uid} owner=${owner} namespace=${metadata.namespace} /> `);
  return html`<${Card} title="Metadata">
    <${Facts} of=${[["Owned by", owners.length ? owners : ""], ["Created", new Date(metadata.creationTimestamp).toLocaleString()], ["Finalizers", metadata.finalizers?.join(", ")]]} />
    <${Pairs} title="Labels" of=${metadata.labels} /><${Pairs} title="Annotations" of=${metadata.annotations} />
  <//>`;
}

function Owner({ owner, namespace }) {
  const kind = kindOf(owner);
  const text = `${owner.kind} ${owner.name}`;
  return kind ? html`<${Link} to=${linkTo(kind, kind.namespaced ? namespace : "", owner.name)}>${text}<//>` : text;
}

// These hold JSON for programs. The tab YAML has them.
const RECORDS = /\/last-applied-configuration$|^backup\.kybern\.io\/(last-backup|request|result|unfinished)$/;

export function Pairs({ title, of = {} }) {
  const pairs = Object.entries(of).filter(([name]) => !RECORDS.test(name));
  if (!pairs.length) return null;
  return html`<h3>${title}</h3><ul class="pairs">${pairs.map(([name, value]) => html`<li key=${name}><span class="key">${name}</span><span class="value">${value}</span></li>`)}</ul>`;
}

// Conditions that are good when they are false.
const BETTER_FALSE = /Pressure$|^(NetworkUnavailable|ReplicaFailure|Failed|FailureTarget|Disruption|Stalled|Unused)/;

export function Conditions({ object }) {
  const told = object.status?.conditions ?? [];
  if (!Array.isArray(told) || !told.length) return null;
  return html`<${Card} title="Conditions" wide><table class="plain">
    <thead><tr><th scope="col">Condition</th><th scope="col">Status</th><th scope="col">Since</th><th scope="col">Message</th></tr></thead>
    <tbody>${told.map((one) => html`<tr key=${one.type}>
      <th scope="row">${one.type}</th><td><${Badge} tone=${toneOfCondition(one)} word=${one.status} /></td>
      <td><${Age} time=${one.lastTransitionTime} /></td><td>${one.message || one.reason}</td>
    </tr>`)}</tbody></table><//>`;
}

function toneOfCondition({ type, status }) {
  if (status === "Unknown") return "busy";
  const wanted = BETTER_FALSE.test(type) ? "False" : "True";
  return status === wanted ? "good" : "busy";
}
