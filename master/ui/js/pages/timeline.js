// Where the time of an object's last change went: its steps as bars on one axis, then the pods on the same one.
import { html } from "../../vendor/preact.js";
import { useAllowed } from "../access.js";
import { plural } from "../format.js";
import { byId, paths } from "../kinds.js";
import { Badge, Card, Note } from "../parts/basics.js";
import { Link } from "../parts/link.js";
import { linkTo } from "../route.js";
import { useStory } from "../stories.js";

const PATH = "/kybern/v1/timeline";
const KINDS = new Set(["pods", "deployments.apps", "statefulsets.apps", "daemonsets.apps", "replicasets.apps"]);
// More pods are for `kybern timeline -o json`.
const MAX_PODS = 50;
const again = ({ done }) => (done ? 0 : 2000);

/** Whether the server would tell this user the timeline of an object: it is of pods, so the user must be allowed to watch them. */
export function useTimed(kind, namespace) {
  const timed = paths.value.has(PATH) && KINDS.has(kind.id);
  const pods = useAllowed("watch", timed ? byId.value.get("pods") : null, { namespace });
  const sets = useAllowed("watch", timed && kind.id === "deployments.apps" ? byId.value.get("replicasets.apps") : null, { namespace });
  return timed && pods && (kind.id !== "deployments.apps" || sets);
}

export function Timeline({ kind, object: { metadata } }) {
  const { told, error } = useStory(PATH, { kind: kind.id, namespace: metadata.namespace, name: metadata.name, version: metadata.resourceVersion }, { again });
  if (error) return html`<${Note} tone="bad">${error.message}<//>`;
  if (!told) return html`<${Note}>Gathering the times…<//>`;
  const { what, began, done, seconds, longest, chain, pods, notes } = told;
  return html`
    <${Card} title="Last change" wide>
      <p>It ${what} at <time datetime=${began}>${new Date(began).toLocaleString()}</time>. ${done ? "That took" : "It is still in progress after"} <strong>${time(seconds)}</strong>.</p>
      <${Bars} first="Step" whole=${seconds} rows=${steps(told).map(({ step, meaning, from, to }) => ({
        name: html`${step}${step === longest && html` <${Badge} tone="busy" word="longest" />`}<span class="why">${meaning}</span>`,
        key: step, from, to, said: time(to - from), marked: step === longest,
      }))} />
      ${chain.length > 1 && html`<p class="small">${plural(chain.length, "pod")} waited for each other; each step is the sum of theirs.</p>`}
      ${notes.map((note) => html`<p class="small" key=${note}>${note}</p>`)}
    <//>
    ${pods.length > 0 && kind.id !== "pods" && html`<${Card} title="Its pods, from their creation until they served" wide>
      <${Bars} first="Pod" whole=${seconds} rows=${pods.slice(0, MAX_PODS).map(({ name, node, after }) => ({
        name: html`<${Link} to=${linkTo("pods", metadata.namespace, name)}>${name}<//>${node && html`<span class="why">on ${node}</span>`}`,
        key: name, ...span(after, seconds),
      }))} />
      ${pods.length > MAX_PODS && html`<p class="note">and ${plural(pods.length - MAX_PODS, "more")}</p>`}
    <//>`}`;
}

/** The steps with where each begins and ends: they follow each other without a gap. */
export function steps({ steps: parts }) {
  let at = 0;
  return parts.map((part) => ({ ...part, from: at, to: (at += part.seconds) }));
}

/** A pod's bar. One that is not ready yet goes on to the end. */
function span(after, whole) {
  const ends = Object.values(after);
  const from = Math.max(0, Math.min(whole, ...ends));
  const ready = "readiness" in after;
  return { from, to: ready ? Math.max(...ends) : whole, said: ready ? `${time(from)} – ${time(Math.max(...ends))}` : `since ${time(from)}` };
}

function time(seconds) {
  if (seconds < 1) return `${Math.round(seconds * 1000)} ms`;
  return seconds < 100 ? `${seconds.toFixed(1)} s` : `${Math.round(seconds).toLocaleString("en")} s`;
}

/** A table whose last column is drawn: the figures before it say the same. */
function Bars({ first, whole, rows }) {
  const share = (part) => `${whole ? Math.min(100, (100 * part) / whole) : 0}%`;
  return html`<table class="plain bars">
    <thead><tr><th scope="col">${first}</th><th scope="col">Time</th><td aria-hidden="true"><span>0</span><span>${time(whole / 2)}</span><span>${time(whole)}</span></td></tr></thead>
    <tbody>${rows.map(({ key, name, said, from, to, marked }) => html`<tr key=${key}>
      <th scope="row">${name}</th><td class="figure">${said}</td>
      <td class="axis" aria-hidden="true"><span class=${marked ? "marked" : ""} style=${{ left: share(from), width: share(to - from) }}></span></td>
    </tr>`)}</tbody></table>`;
}
