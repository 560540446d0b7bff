// Deleting, after a look at what goes along.
import { html, useEffect, useState } from "../../vendor/preact.js";
import { call } from "../api.js";
import { dependents } from "../dependents.js";
import { plural } from "../format.js";
import { pathOf, title } from "../kinds.js";
import { attempt, Note } from "../parts/basics.js";
import { ask } from "../parts/dialog.js";
import { Stakes, stakesOf } from "../parts/stakes.js";

const SHOWN = 8;

export function remove(kind, object) {
  ask(`Delete ${kind.kind} ${object.metadata.name}?`, ({ close }) => html`<${Delete} kind=${kind} object=${object} close=${close} />`);
}

function Delete({ kind, object, close }) {
  const { namespace = "", name, uid } = object.metadata;
  const [going, setGoing] = useState(null);
  const [failed, setFailed] = useState("");
  const [stakes, setStakes] = useState(null);
  useEffect(() => {
    stakesOf(kind, object, { action: "delete" }).then(setStakes);
    dependents(kind, object).then(setGoing, (error) => setFailed(error.message));
  }, []);
  const act = async () => {
    const body = { apiVersion: "v1", kind: "DeleteOptions", propagationPolicy: "Background", preconditions: { uid } };
    close();
    await attempt(`${kind.kind} ${name} is being deleted.`, () => call(pathOf(kind, namespace, name), { method: "DELETE", body }));
  };
  return html`
    <div class="going">
      ${!going && !failed && html`<${Note}>Looking for dependents…<//>`}
      ${failed && html`<${Note} tone="bad">Its dependents could not be listed: ${failed}<//>`}
      ${going && html`<${Going} ...${going} />`}
      ${stakes && html`<${Stakes} stakes=${stakes} />`}
      <${Remark} kind=${kind} object=${object} />
    </div>
    <footer><button onClick=${close}>Cancel</button><button class="danger" disabled=${!stakes} onClick=${act}>Delete</button></footer>`;
}

function Going({ found, unseen }) {
  return html`
    ${found.length === 0 ? html`<p>Nothing else will be deleted.</p>` : html`<p>These will also be deleted:</p>`}
    <ul>${found.map(({ kind, rows }) => html`<li key=${kind.id}>
      <strong>${rows.length === 1 ? `1 ${kind.kind}` : `${rows.length.toLocaleString("en")} ${title(kind)}`}</strong>:${" "}
      ${rows.slice(0, SHOWN).map((row) => row.name).join(", ")}${rows.length > SHOWN && ` and ${plural(rows.length - SHOWN, "more")}`}
    </li>`)}</ul>
    ${unseen.length > 0 && html`<p class="small">You may not see ${plural(unseen.length, "kind")}, which may have more.</p>`}`;
}

function Remark({ kind, object }) {
  if (kind.id === "statefulsets.apps" && object.spec.volumeClaimTemplates?.length && object.spec.persistentVolumeClaimRetentionPolicy?.whenDeleted !== "Delete") {
    return html`<p>Its volume claims and their data will be kept.</p>`;
  }
  const owner = object.metadata.ownerReferences?.find((one) => one.controller);
  return owner ? html`<p>${owner.kind} ${owner.name} may create a replacement.</p>` : null;
}
