// An object as YAML: change it and save it; what the server refuses stands beside its line.
import { html, useLayoutEffect, useRef, useState } from "../../vendor/preact.js";
import { useAllowed } from "../access.js";
import { call } from "../api.js";
import { pathOf } from "../kinds.js";
import { Note, say } from "../parts/basics.js";
import { Editor } from "../parts/editor.js";
import { check, marks, write } from "../yaml.js";

export function Edit({ kind, object }) {
  const { namespace = "", name, resourceVersion } = object.metadata;
  const may = useAllowed("update", kind, { namespace, name });
  const [text, setText] = useState(() => write(object));
  const [faults, setFaults] = useState([]);
  const [refused, setRefused] = useState("");
  const [busy, setBusy] = useState(false);
  const base = useRef(text);
  const changed = text !== base.current;
  // Untouched text follows the object; a touched one is the user's until he saves or takes the new one.
  // A plain effect runs a frame later, and would discard what has been typed by then.
  useLayoutEffect(() => {
    if (!changed) restore();
  }, [resourceVersion]);

  function restore() {
    base.current = write(object);
    setText(base.current);
    setFaults([]);
    setRefused("");
  }

  async function send(dryRun) {
    const wrong = check(text);
    setFaults(wrong);
    setRefused("");
    if (wrong.length) return;
    setBusy(true);
    try {
      const query = { fieldValidation: "Strict", fieldManager: "kybern-dashboard", dryRun: dryRun ? "All" : "" };
      const saved = await call(pathOf(kind, namespace, name), { method: "PUT", body: text, type: "application/yaml", query });
      if (dryRun) say("The server would accept this.");
      else {
        base.current = write(saved);
        setText(base.current);
        say(`${kind.kind} ${name} is saved.`);
      }
    } catch (error) {
      const beside = marks(text, error);
      setFaults(beside);
      setRefused(error.code === 409 ? "Somebody has changed it in the meantime. Load the latest version and edit that." : beside.length ? "" : error.message);
    }
    setBusy(false);
  }

  function change(value) {
    setText(value);
    setFaults(check(value));
  }

  return html`<div class="edit">
    <div class="list-bar"><span class="space"></span>
      ${changed && html`<button onClick=${restore}>Load the latest version</button>`}
      ${may && html`<button disabled=${!changed || busy} onClick=${() => send(true)}>Check</button>
        <button class="primary" disabled=${!changed || busy} onClick=${() => send(false)}>Save</button>`}
    </div>
    ${refused && html`<${Note} tone="bad">${refused}<//>`}
    <${Editor} label="YAML of ${name}" text=${text} marks=${faults} onInput=${change} />
  </div>`;
}
