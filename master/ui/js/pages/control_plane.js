// The masters, the store, certificates and backups, for users who may see them.
import { html } from "../../vendor/preact.js";
import { useAllowedPath } from "../access.js";
import { useAnswer } from "../answers.js";
import { TONES } from "../health.js";
import { paths } from "../kinds.js";
import { Badge, Card } from "../parts/basics.js";
import { NextStep } from "./why.js";

const PATH = "/kybern/v1/control-plane";
const WORDS = { Fine: "Healthy", Waiting: "In progress", Broken: "Unhealthy", Unknown: "Not checked" };

/** The server's components: [{name, state, summary, next}]; null until it has answered. */
export function useControlPlane() {
  const may = useAllowedPath(PATH);
  const { value, error } = useAnswer(PATH, {}, { may: paths.value.has(PATH) && may });
  if (error) return error.code === 403 ? [] : [{ name: "Control plane", state: "Unknown", summary: `Its state cannot be read: ${error.message}` }];
  return value?.components ?? null;
}

export function ControlPlane({ components }) {
  if (!components.length) return null;
  return html`<${Card} title="Cluster" wide><table class="plain"><tbody>
    ${components.map(({ name, state, summary, next }) => html`<tr key=${name}>
      <th scope="row">${name}</th><td><${Badge} tone=${TONES[state]} word=${WORDS[state]} /></td>
      <td>${summary}${next && html`<div class="explained"><${NextStep} of=${next} /></div>`}</td>
    </tr>`)}</tbody></table><//>`;
}
