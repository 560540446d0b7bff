// The buttons of an object: those that its kind knows and the user may press.
import { html, useEffect, useState } from "../../vendor/preact.js";
import { useAllowed } from "../access.js";
import * as act from "../actions.js";
import { byId } from "../kinds.js";
import { useList } from "../lists.js";
import { Age, Badge, Loading, Note, attempt } from "../parts/basics.js";
import { Confirm, runCommand } from "../parts/command.js";
import { ask } from "../parts/dialog.js";
import { Stakes, stakesOf } from "../parts/stakes.js";
import { remove } from "./delete.js";

const PROJECT = "compose.kybern.io/project";
const HELM_RELEASE = "meta.helm.sh/release-name";
export const ROLLED = new Set(["Deployment", "StatefulSet", "DaemonSet"]);

export function Actions({ kind, object }) {
  const { namespace = "", name } = object.metadata;
  const mayPatch = useAllowed("patch", kind, { namespace, name });
  const mayDelete = useAllowed("delete", kind, { namespace, name });
  const mayRun = useAllowed("create", kind.id === "cronjobs.batch" ? byId.value.get("jobs.batch") : null, { namespace });
  const done = (text, what) => () => attempt(text, what);
  return html`<div class="actions">
    <${RolloutActions} kind=${kind} object=${object} />
    ${mayPatch && kind.id === "nodes" && html`<${Cordon} kind=${kind} node=${object} done=${done} />`}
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
  const opening = (title, Form) => () => ask(`${title} ${name}`, ({ close }) => html`<${Form} kind=${kind} object=${object} close=${close} />`);
  return html`
    ${mayScale && html`<button onClick=${opening("Scale", Scale)}>Scale</button>`}
    ${rolled && html`<button onClick=${() => attempt(`${name} is restarting, pod by pod.`, () => act.restart(kind, object))}>Restart</button>`}
    ${rolled && withRollBack && (labels[PROJECT]
      ? html`<${ProjectRollBack} namespace=${namespace} project=${labels[PROJECT]} />`
      : seesRevisions && html`<button onClick=${opening("Roll back", RollBack)}>Roll back</button>`)}`;
}

export function ProjectRollBack({ namespace, project }) {
  const may = useAllowed("patch", byId.value.get("secrets"), { namespace });
  const start = () => runCommand(`Rolling back ${project}`, { action: "rollback", namespace, project });
  const content = ({ close }) => html`<${Confirm} verb="Roll back" act=${start} close=${close}>
    <p>The running services of <strong>${project}</strong> in ${namespace} get the images, variables and files from before the last deploy.</p>
    <p>Sites, ports, passwords, tasks and the data in volumes stay as they are. A second rollback changes nothing.</p>
    <p>If a new image has migrated the data, the old one may not be able to read it. <code>kybern compose -p ${project} -n ${namespace} up --rollback --with-data</code> lists the backups that can be restored too.</p>
  <//>`;
  return may && html`<button onClick=${() => ask(`Roll back ${project}?`, content)}>Roll back</button>`;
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
    ${object.metadata.annotations?.[HELM_RELEASE] && html`<${Note}>Put the same number into the release’s values, or the next <code>helm upgrade</code> undoes it or stops at a conflict.<//>`}
    ${autoscaler && html`<${Note} tone="busy">The autoscaler ${autoscaler.name} will replace any number but 0 with its own.<//>`}
    <footer><button type="button" onClick=${close}>Cancel</button><button class="primary">Scale</button></footer>
  </form>`;
}

function RollBack({ kind, object, close }) {
  const [kept, setKept] = useState(null);
  const [risky, setRisky] = useState(null);
  const [failed, setFailed] = useState("");
  useEffect(() => {
    act.revisions(kind, object).then(setKept, (error) => setFailed(error.message));
  }, []);
  if (failed) return html`<${Note} tone="bad">${failed}<//>`;
  if (!kept) return html`<${Loading} />`;
  const go = async (one) => {
    close();
    await attempt(`${object.metadata.name} is rolling back to revision ${one.revision}.`, one.back);
  };
  const back = async (one) => {
    const stakes = await stakesOf(kind, object, { action: "rollback", claims: one.claims.join(",") });
    return stakes.length ? setRisky({ one, stakes }) : go(one);
  };
  if (risky) return html`<${Confirm} danger verb="Roll back to ${risky.one.revision}" act=${() => go(risky.one)} close=${close}><${Stakes} toAccept stakes=${risky.stakes} /><//>`;
  return html`<table class="plain">
    <thead><tr><th scope="col">Revision</th><th scope="col">Images</th><th scope="col">Age</th><th scope="col"><span class="hidden">Action</span></th></tr></thead>
    <tbody>${kept.map((one) => html`<tr key=${one.name}>
      <th scope="row">${one.revision}</th><td>${one.images.join(", ")}</td><td><${Age} time=${one.created} /></td>
      <td>${one.current ? html`<${Badge} tone="good" word="Current" />` : html`<button onClick=${() => back(one)}>Roll back to ${one.revision}</button>`}</td>
    </tr>`)}</tbody>
  </table>
  ${object.metadata.annotations?.[HELM_RELEASE] && html`<${Note}>This changes only the pods of this workload, and Helm 4 then needs <code>--force-conflicts</code> for the next upgrade.
    ${" "}To return the whole release, run <code>helm -n ${object.metadata.namespace} rollback ${object.metadata.annotations[HELM_RELEASE]}</code>.<//>`}`;
}
