// An object as YAML: change it and save it; what the server refuses is shown with its line.
import { html, useMemo, useState } from "../../vendor/preact.js";
import { useAllowed } from "../access.js";
import { call } from "../api.js";
import { discardDraft, draftOf, keepDraft } from "../drafts.js";
import { pathOf } from "../kinds.js";
import { merge } from "../merge.js";
import { Note, say } from "../parts/basics.js";
import { Editor } from "../parts/editor.js";
import { whileHeld } from "../presses.js";
import { check, lineOf, marks, write } from "../yaml.js";

// The object may change again between reading and writing it.
const TRIES = 5;
const MAX_VALUE = 200;

function titleOf(kind, namespace, name) {
  return `${name} (${kind.id}${namespace ? ` in ${namespace}` : ""})`;
}

export function Edit({ kind, object }) {
  const { namespace = "", name } = object.metadata;
  const may = useAllowed("update", kind, { namespace, name });
  const title = titleOf(kind, namespace, name);
  const draft = draftOf(title);
  // Untouched text follows the object; a touched one is the user's until it is saved or discarded.
  const latest = useMemo(() => write(object), [object]);
  const { text, base } = draft ?? { text: latest, base: latest };
  const [{ faults = [], refused, conflicts = [] }, setOutcome] = useState({});

  async function send(dryRun, overruled = []) {
    const wrong = check(text);
    setOutcome({ faults: wrong });
    if (wrong.length) return;
    try {
      const found = await whileHeld(() => save(pathOf(kind, namespace, name), draft, latest, { dryRun, overruled }));
      if (found.length) return setOutcome({ conflicts: found, faults: found.map((conflict) => markOf(text, conflict)) });
      if (dryRun) return say("The server would accept this.");
      // What has been typed during the request is a new draft.
      keepDraft(title, draftOf(title)?.text ?? text, text);
      say(`${kind.kind} ${name} is saved.`);
    } catch (error) {
      const beside = marks(text, error);
      setOutcome({ faults: beside, refused: beside.length ? "" : error.message });
    }
  }

  function change(value) {
    keepDraft(title, value, base);
    setOutcome({ faults: check(value) });
  }

  return html`<div class="edit">
    <div class="list-bar">${draft && html`<span class="small">Not saved</span>`}<span class="space"></span>
      ${draft && html`<button onClick=${() => change(base)}>Discard my changes</button>`}
      ${may && html`<button disabled=${!draft} onClick=${() => send(true)}>Check</button>
        <button class="primary" disabled=${!draft} onClick=${() => send(false)}>Save</button>`}
    </div>
    ${refused && html`<${Note} tone="bad">${refused}<//>`}
    ${conflicts.length > 0 && html`<${Note} tone="bad">Somebody has changed what you changed, so nothing is saved.
      ${" "}<button onClick=${() => send(false, conflicts)}>Overwrite with my values</button><//>`}
    <${Editor} label="YAML of ${name}" text=${text} marks=${faults} onInput=${change} />
  </div>`;
}

/** The draft of an object that has been deleted or cannot be read, so that its text can still be copied. */
export function OrphanedDraft({ kind, namespace, name }) {
  const title = titleOf(kind, namespace, name);
  const draft = draftOf(title);
  return draft && html`<div class="edit">
    <div class="list-bar"><span class="small">Not saved</span><span class="space"></span><button onClick=${() => discardDraft(title)}>Discard my changes</button></div>
    <${Editor} label="YAML of ${name}" text=${draft.text} onInput=${(value) => keepDraft(title, value, draft.base)} />
  </div>`;
}

/** Write the user's changes onto the latest version. Returns the conflicts that prevent it, unless all are `overruled`. */
async function save(path, { base, text }, latest, { dryRun, overruled }) {
  const query = { fieldValidation: "Strict", fieldManager: "kybern-dashboard", dryRun: dryRun ? "All" : "" };
  for (let tries = 1; ; tries += 1) {
    const { text: body, conflicts } = merge(base, text, latest);
    if (conflicts.length && JSON.stringify(conflicts) !== JSON.stringify(overruled)) return conflicts;
    try {
      await call(path, { method: "PUT", body, type: "application/yaml", query });
      return [];
    } catch (error) {
      if (error.code !== 409 || tries === TRIES) throw error;
      latest = write(await call(path, { waits: false }));
    }
  }
}

function markOf(text, { field, theirs }) {
  const now = theirs === undefined ? "has been removed" : `is now ${JSON.stringify(theirs).slice(0, MAX_VALUE)}`;
  return { line: lineOf(text, field), message: `${field} ${now}` };
}
