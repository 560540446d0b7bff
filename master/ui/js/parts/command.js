// Has the master run a `kybern` command as this user, and shows its progress. The command outlasts the dialog.
import { html, signal } from "../../vendor/preact.js";
import { refreshAnswers } from "../answers.js";
import { postForRecords } from "../api.js";
import { Loading, Note, say } from "./basics.js";
import { ask, isShown } from "./dialog.js";

const MAX_LINES = 200;
const BROKEN_OFF = "The connection to the master was lost, so the outcome is unknown. The command may still be running.";

/** `action` is the body of the request; master/rest/actions/catalog.py has the forms. */
export async function runCommand(title, action) {
  const state = signal({ lines: [] });
  const update = (change) => (state.value = { ...state.value, ...change });
  const content = ({ close }) => html`<${Progress} ...${state.value} close=${close} />`;
  ask(title, content);
  try {
    for await (const record of postForRecords("/kybern/v1/actions", action)) {
      update("line" in record ? { lines: [...state.value.lines, record.line].slice(-MAX_LINES) } : record);
    }
    if (!state.value.succeeded) update({ error: "succeeded" in state.value ? "The command has failed." : BROKEN_OFF });
  } catch (error) {
    update({ error: error.code ? error.message : BROKEN_OFF });
  }
  refreshAnswers();
  const { error, lines } = state.value;
  if (!isShown(content)) say(error ? [`${title}:`, error, ...lines.slice(-2)].join(" ") : `${title}: done.`, error ? "bad" : "good");
}

function Progress({ command, lines, succeeded, error, close }) {
  return html`<div class="stack">
      ${command && html`<code class="small breaks">$ ${command}</code>`}
      ${lines.length > 0 && html`<pre class="text output" tabindex="0" role="log" aria-label="Output">${lines.join("\n")}</pre>`}
      ${error ? html`<${Note} tone="bad">${error}<//>` : succeeded ? html`<${Note} tone="good">Done.<//>` : html`<${Loading}>Working…<//>`}
    </div>
    <footer><button class=${succeeded ? "primary" : ""} onClick=${close}>${succeeded || error ? "OK" : "Continue in the background"}</button></footer>`;
}

/** The body of a dialog that asks before it acts. `act` gets the values of the form's fields. */
export function Confirm({ verb, danger, act, close, children }) {
  const submit = (event) => {
    event.preventDefault();
    act(Object.fromEntries(new FormData(event.currentTarget)));
  };
  return html`<form onSubmit=${submit}>${children}
    <footer><button type="button" onClick=${close}>Cancel</button><button class=${danger ? "danger" : "primary"}>${verb}</button></footer>
  </form>`;
}
