// What a button would do to the data of claims. The master works that out, as the commands do.
import { html } from "../../vendor/preact.js";
import { call } from "../api.js";
import { Note } from "./basics.js";

/** [{claim, text}]; `change` has the `action` and its values. An entry without a claim says that nothing is known. */
export async function stakesOf({ kind }, { metadata, spec }, change) {
  const namespace = kind === "Namespace" ? metadata.name : kind === "PersistentVolume" ? spec.claimRef?.namespace : metadata.namespace;
  if (!namespace && kind !== "Node") return [];
  const unknown = (why) => [{ claim: "", text: `What this does to volumes could not be checked: ${why}` }];
  try {
    const { items, unseen } = await call("/kybern/v1/summaries/stakes", { query: { ...change, namespace, kind, name: metadata.name }, waits: false });
    const mayHaveClaims = kind === "Namespace" || kind === "Node" || /"(volumeName|claimName|claimRef|volumeClaimTemplates)"/.test(JSON.stringify(spec ?? {}));
    return unseen.length && mayHaveClaims ? unknown(`you may not list ${unseen.join(" or ")}.`) : items;
  } catch (error) {
    return unknown(error.message);
  }
}

/** With `toAccept`, the form around it is sent only once the user has ticked each claim. */
export function Stakes({ stakes, toAccept }) {
  return stakes.map(({ claim, text }) => html`<div key=${text}>
    <${Note} tone="busy">${text}<//>
    ${toAccept && html`<label><input type="checkbox" required /> ${claim ? `Accept this for ${claim}` : "Go on unchecked"}</label>`}
  </div>`);
}
