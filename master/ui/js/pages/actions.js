// The buttons of an object: those that its kind knows and the user may press.
import { html, useState } from "../../vendor/preact.js";
import { useAllowed } from "../access.js";
import * as act from "../actions.js";
import { byId } from "../kinds.js";
import { useList } from "../lists.js";
import { Note, attempt } from "../parts/basics.js";
import { ask } from "../parts/dialog.js";
import { Stakes, stakesOf } from "../parts/stakes.js";
import { remove } from "./delete.js";
import { Drain } from "./drain.js";
import { ProjectRollBack, RollBack } from "./rollback.js";

const PROJECT = "compose.kybern.io/project";
// Nobody may delete these (master/admission/plugins/namespace_lifecycle.py).
const IMMORTAL_NAMESPACES = new Set(["default", "kube-system", "kube-public", "kube-node-lease"]);
export const ROLLED = new Set(["Deployment", "StatefulSet", "DaemonSet"]);

export function Actions({ kind, object }) {
  const { namespace = "", name } = object.metadata;
  const mayPatch = useAllowed("patch", kind, { namespace, name });
  const isImmortal = kind.id === "namespaces" && IMMORTAL_NAMESPACES.has(name);
  const mayDelete = useAllowed("delete", isImmortal ? null : kind, { namespace, name });
  const mayRun = useAllowed("create", kind.id === "cronjobs.batch" ? byId.value.get("jobs.batch") : null, { namespace });
  const done = (text, what) => () => attempt(text, what);
  return html`<div class="actions">
    <${RolloutActions} kind=${kind} object=${object} />
    ${mayPatch && kind.id === "nodes" && html`<${Cordon} kind=${kind} node=${object} done=${done} /><${Drain} node=${name} />`}
    ${mayRun && html`<button onClick=${done(`A job of ${name} has started.`, () => act.runNow(kind, object))}>Run once</button>`}
    ${mayPatch && kind.id === "cronjobs.batch" && html`
      <button onClick=${done("", () => act.suspend(kind, object, !object.spec.suspend))}>${object.spec.suspend ? "Resume" : "Suspend"}</button>`}
    ${mayDelete && html`<button class="danger" onClick=${() => remove(kind, object)}>Delete</button>`}
  </div>`;
}

/** Scale, restart and roll back. A Compose service goes back with its project, which has its files and variables. */
export function RolloutActions({ kind, object, withRollBack = true }) {
  const { namespace = "", name, labels = {} } = object.metadata;
  const mayPatch = useAllowed("patch", kind, { namespace, name });
  const scales = kind.subresources.includes("scale");
  const mayScale = useAllowed("patch", scales ? kind : null, { namespace, name, subresource: "scale" });
  const rolled = mayPatch && ROLLED.has(object.kind) && kind.group === "apps";
  const seesRevisions = useAllowed("list", rolled ? act.revisionKind(object) : null, { namespace });
  const opening = (title, Form, options) => () => ask(`${title} ${name}`, ({ close }) => html`<${Form} kind=${kind} object=${object} close=${close} />`, options);
  return html`
    ${mayScale && html`<button onClick=${opening("Scale", Scale)}>Scale</button>`}
    ${rolled && html`<button onClick=${() => attempt(`${name} is restarting, pod by pod.`, () => act.restart(kind, object))}>Restart</button>`}
    ${rolled && withRollBack && (labels[PROJECT]
      ? html`<${ProjectRollBack} namespace=${namespace} project=${labels[PROJECT]} />`
      : seesRevisions && html`<button onClick=${opening("Roll back", RollBack, { wide: true })}>Roll back</button>`)}`;
}

function Cordon({ kind, node, done }) {
  const closed = Boolean(node.spec?.unschedulable);
  const told = `${node.metadata.name} ${closed ? "takes new pods again" : "takes no new pods"}.`;
  return html`<button onClick=${done(told, () => act.cordon(kind, node, !closed))}>${closed ? "Uncordon" : "Cordon"}</button>`;
}

function Scale({ kind, object, close }) {
  const { namespace, name } = object.metadata;
  const autoscalers = byId.value.get("horizontalpodautoscalers.autoscaling");
  const listed = useList(useAllowed("list", autoscalers, { namespace }) ? autoscalers : null, { namespace, whole: true });
  const autoscaler = listed.all.value.find(({ object: { spec } }) => spec.scaleTargetRef.kind === object.kind && spec.scaleTargetRef.name === name);
  // The stakes that are shown, and the number that they are about.
  const [shown, setShown] = useState({ stakes: [] });
  async function submit(event) {
    event.preventDefault();
    const replicas = Number(new FormData(event.currentTarget).get("replicas"));
    if (shown.replicas !== replicas) {
      const stakes = await stakesOf(kind, object, { action: "scale", replicas: String(replicas) });
      if (stakes.length) return setShown({ replicas, stakes });
    }
    if (await attempt(`${name} is scaled to ${replicas}.`, () => act.scale(kind, object, replicas))) close();
  }
  return html`<form onSubmit=${submit}>
    <label for="replicas">Replicas</label>
    <input id="replicas" name="replicas" type="number" min="0" required autofocus defaultValue=${object.spec?.replicas ?? 1} onInput=${() => setShown({ stakes: [] })} />
    <${Stakes} toAccept stakes=${shown.stakes} />
    ${object.metadata.labels?.[PROJECT] && html`<${Note}>Put the same number into the Compose file, or the next <code>kybern compose up</code> stops at a conflict. From 0, it starts the service again.<//>`}
    ${object.metadata.annotations?.[act.HELM_RELEASE] && html`<${Note}>Put the same number into the release’s values, or the next <code>helm upgrade</code> undoes it or stops at a conflict.<//>`}
    ${autoscaler && html`<${Note} tone="busy">The autoscaler ${autoscaler.name} will replace any number but 0 with its own.<//>`}
    <footer><button type="button" onClick=${close}>Cancel</button><button class="primary">Scale</button></footer>
  </form>`;
}
