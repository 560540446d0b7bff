// New objects from a manifest. Those that exist are changed only after a question, as by `kubectl apply --server-side`.
import { html, useRef, useState } from "../../vendor/preact.js";
import { call } from "../api.js";
import { discardDraft, draftOf, keepDraft } from "../drafts.js";
import { plural } from "../format.js";
import { kindOf, pathOf } from "../kinds.js";
import { Note, say } from "../parts/basics.js";
import { ask } from "../parts/dialog.js";
import { Editor } from "../parts/editor.js";
import { whileHeld } from "../presses.js";
import { check, marks, split } from "../yaml.js";

const QUERY = { fieldManager: "kybern-dashboard", fieldValidation: "Strict" };
const BODIES = {
  "deployments.apps": `spec:
  replicas: 2
  selector: {matchLabels: {app: NAME}}
  template:
    metadata: {labels: {app: NAME}}
    spec:
      containers:
        - name: main
          image: IMAGE
`,
  pods: `spec:
  containers:
    - name: main
      image: IMAGE
`,
  services: `spec:
  selector: {app: NAME}
  ports:
    - port: 80
      targetPort: 8080
`,
  configmaps: `data:
  key: value
`,
};

export function create(kind, chosen) {
  const namespace = chosen || "default";
  const version = kind.group ? `${kind.group}/${kind.version}` : kind.version;
  const place = kind.namespaced ? `\n  namespace: ${namespace}` : "";
  const start = `apiVersion: ${version}\nkind: ${kind.kind}\nmetadata:\n  name: NAME${place}\n${BODIES[kind.id] ?? "spec: {}\n"}`;
  const title = `New ${kind.kind}${kind.namespaced ? ` in ${namespace}` : ""}`;
  ask("New from a manifest", ({ close }) => html`<${Create} title=${title} start=${start} namespace=${namespace} close=${close} />`, { wide: true });
}

/** `namespace` is for the objects that name none. */
function Create({ title, start, namespace, close }) {
  const draft = draftOf(title);
  const text = draft?.text ?? start;
  const [{ faults = [], refused, existing = [] }, setOutcome] = useState({});
  // By their texts, the labels of the documents that were stored before a later one was refused.
  const stored = useRef(new Map()).current;

  /** `agreed` has the labels of the objects that may be changed. */
  async function apply(agreed) {
    const wrong = check(text);
    setOutcome({ faults: wrong });
    if (wrong.length) return;
    const documents = split(text);
    let current;
    try {
      const targets = [];
      for (current of documents.filter((one) => !stored.has(one.text))) {
        const target = targetOf(current, namespace);
        targets.push({ ...target, exists: await exists(target) });
      }
      const labels = targets.filter((target) => target.exists).map(({ label }) => label);
      if (labels.some((label) => !agreed.includes(label))) return setOutcome({ existing: labels });
      for (current of targets) {
        await (current.exists ? replace(current) : post(current));
        stored.set(current.text, current.label);
      }
    } catch (error) {
      const beside = marks(current.text, error, current.at);
      return setOutcome({ faults: beside, refused: beside.length ? "" : error.message });
    }
    say(`${plural(documents.length, "object is", "objects are")} applied.`);
    stored.clear();
    // What has been typed during the request is a new draft.
    if ((draftOf(title)?.text ?? start) === text) discard();
  }

  function discard() {
    discardDraft(title);
    close();
  }

  function change(value) {
    keepDraft(title, value, start);
    setOutcome({ faults: check(value) });
  }

  return html`
    <${Editor} label="Manifest" text=${text} marks=${faults} onInput=${change} />
    ${refused && html`<${Note} tone="bad">${refused}<//>`}
    ${stored.size > 0 && html`<${Note}>Applied so far: ${[...new Set(stored.values())].join(", ")}.<//>`}
    ${existing.length > 0 && html`<${Note} tone="bad">${existing.join(", ")} ${existing.length > 1 ? "exist" : "exists"} already. Replace the values that this manifest names?<//>`}
    <footer><button onClick=${discard}>${draft ? "Discard" : "Cancel"}</button>
      <button class=${existing.length ? "danger" : "primary"} onClick=${() => whileHeld(() => apply(existing))}>${existing.length ? "Replace" : "Apply"}</button></footer>`;
}

/** A document with the object that it stands for. */
function targetOf({ text, at, value }, otherwise) {
  const kind = value.apiVersion && value.kind && kindOf(value);
  if (!kind) throw new Error(`this server has no kind “${value.kind ?? ""}” in “${value.apiVersion ?? ""}”`);
  if (!value.metadata?.name) throw new Error("metadata.name is missing");
  const { name } = value.metadata;
  const namespace = value.metadata.namespace || otherwise;
  return { text, at, kind, namespace, name, label: `${kind.kind} ${name}${kind.namespaced ? ` in ${namespace}` : ""}` };
}

/** A dry run needs no right to read. Other refusals, such as of a port that the object itself has taken, leave the question open. */
function exists(target) {
  const read = () => call(pathOf(target.kind, target.namespace, target.name), { waits: false }).then(() => true, () => false);
  return post(target, "All").then(() => false, (error) => error.reason === "AlreadyExists" || read());
}

function post({ text, kind, namespace }, dryRun) {
  return call(pathOf(kind, namespace), { method: "POST", body: text, type: "application/yaml", query: { ...QUERY, dryRun } });
}

function replace({ text, kind, namespace, name }) {
  return call(pathOf(kind, namespace, name), { method: "PATCH", body: text, type: "application/apply-patch+yaml", query: { ...QUERY, force: "true" } });
}
