// The masters, the store, certificates and backups, for users who may see them.
import { html, useEffect, useState } from "../../vendor/preact.js";
import { call } from "../api.js";
import { age, plural } from "../format.js";
import { TONES } from "../health.js";
import { paths } from "../kinds.js";
import { Badge, Card } from "../parts/basics.js";
import { NextStep } from "./why.js";

const PATH = "/kybern/v1/control-plane";
const INTERVAL = 10_000;
const WORDS = { Fine: "Healthy", Waiting: "In progress", Broken: "Unhealthy", Unknown: "Not checked" };

async function read() {
  const spec = { nonResourceAttributes: { verb: "get", path: PATH } };
  const review = await call("/apis/authorization.k8s.io/v1/selfsubjectaccessreviews", { method: "POST", body: { spec }, safe: true });
  return review.status.allowed ? (await call(PATH)).components : [];
}

/** The server's components: [{name, state, summary, next}]; null until it has answered. */
export function useControlPlane() {
  const served = paths.value.has(PATH);
  const [components, setComponents] = useState(null);
  useEffect(() => {
    if (!served) return undefined;
    const failed = (error) => [{ name: "Control plane", state: "Unknown", summary: `Its state cannot be read: ${error.message}` }];
    const update = () => read().catch(failed).then(setComponents);
    update();
    const timer = setInterval(update, INTERVAL);
    return () => clearInterval(timer);
  }, [served]);
  return served ? components : [];
}

/** The same for the backups of these claims, from their annotations; nothing without bound claims. */
export function volumeBackups(claims) {
  const records = claims.filter((row) => row.object.status?.phase === "Bound").map(lastBackup);
  if (!records.length) return [];
  const times = records.map((record) => Date.parse(record?.succeeded)).filter(Number.isFinite);
  const oldest = times.length ? `; the oldest of their last backups is ${age(times.reduce((a, b) => Math.min(a, b)))} old` : "";
  const summary = `${times.length} of ${plural(records.length, "claim")} backed up${oldest}.`;
  const failed = records.filter((record) => record?.error).length;
  if (!failed) return [{ name: "Volume backups", state: times.length ? "Fine" : "", summary }];
  const next = { text: "See the reason with `kybern why` on the claim, or list the backups", command: "kybern backup volume list" };
  return [{ name: "Volume backups", state: "Broken", summary: `${summary} The last attempt failed for ${failed}.`, next }];
}

function lastBackup({ object }) {
  try {
    return JSON.parse(object.metadata.annotations?.["backup.kybern.io/last-backup"] ?? "null");
  } catch {
    return null;
  }
}

export function ControlPlane({ components }) {
  if (!components.length) return null;
  return html`<${Card} title="Cluster" wide><table class="plain"><tbody>
    ${components.map(({ name, state, summary, next }) => html`<tr key=${name}>
      <th scope="row">${name}</th><td><${Badge} tone=${TONES[state]} word=${WORDS[state] ?? "None"} /></td>
      <td>${summary}${next && html`<div class="explained"><${NextStep} of=${next} /></div>`}</td>
    </tr>`)}</tbody></table><//>`;
}
