// The dialogs of Roll back: the earlier states of a workload or of a Compose project, and how they differ.
import { html, useEffect, useState } from "../../vendor/preact.js";
import { COLUMNS, deployCells } from "../about/deploys.js";
import { useAllowed } from "../access.js";
import { HELM_RELEASE, revisions } from "../actions.js";
import { useAnswer } from "../answers.js";
import { differences } from "../differences.js";
import { byId } from "../kinds.js";
import { Age, Answered, Badge, Empty, Loading, Note, Table, attempt } from "../parts/basics.js";
import { Confirm, runCommand } from "../parts/command.js";
import { ask } from "../parts/dialog.js";
import { Stakes, stakesOf } from "../parts/stakes.js";
import { Changes } from "../parts/summary.js";

const nothingEarlier = () => html`<${Empty}>There is nothing earlier to roll back to.<//>`;

function choice(number, isCurrent, back) {
  return isCurrent ? html`<${Badge} tone="good" word="Current" />` : html`<div class="actions"><button onClick=${back}>Roll back to ${number}</button></div>`;
}

export function ProjectRollBack({ namespace, project }) {
  const may = useAllowed("patch", byId.value.get("secrets"), { namespace });
  const open = () => ask(`Roll back ${project}`, () => html`<${ProjectTargets} namespace=${namespace} project=${project} />`, { wide: true });
  return may && html`<button onClick=${open}>Roll back</button>`;
}

function ProjectTargets({ namespace, project }) {
  const answer = useAnswer("/kybern/v1/summaries/rollbacks", { namespace, project }, { every: 0 });
  const back = (to) => () => runCommand(`Rolling back ${project}`, { action: "rollback", namespace, project, to });
  const cells = ({ number, isCurrent, deploy }) => [...deployCells(number, deploy), choice(number, isCurrent, back(number))];
  return html`<${Answered} answer=${answer}>${({ items }) => (items.every((one) => one.isCurrent) ? nothingEarlier() : html`
    <p>The running services of <strong>${project}</strong> in ${namespace} get the images, variables and files of the deploy that you choose.
      ${" "}That undoes the changes listed above it. Sites, ports, passwords, tasks, replicas and the data in volumes stay as they are.</p>
    <div><${Table} columns=${[...COLUMNS, ""]} rows=${items.map(cells)} /></div>
    <p>If a new image has migrated the data, the old one may not be able to read it. <code>kybern compose -p ${project} -n ${namespace} up --rollback --with-data</code> lists the backups that can be restored too.</p>`)}<//>`;
}

export function RollBack({ kind, object, close }) {
  const [kept, setKept] = useState(null);
  const [risky, setRisky] = useState(null);
  const [failed, setFailed] = useState("");
  useEffect(() => {
    revisions(kind, object).then(setKept, (error) => setFailed(error.message));
  }, []);
  if (failed) return html`<${Note} tone="bad">${failed}<//>`;
  if (!kept) return html`<${Loading} />`;
  if (kept.length < 2) return nothingEarlier();
  const go = async (one) => {
    close();
    await attempt(`${object.metadata.name} is rolling back to revision ${one.revision}.`, one.back);
  };
  const back = async (one) => {
    const stakes = await stakesOf(kind, object, { action: "rollback", claims: one.claims.join(",") });
    return stakes.length ? setRisky({ one, stakes }) : go(one);
  };
  if (risky) return html`<${Confirm} danger verb="Roll back to ${risky.one.revision}" act=${() => go(risky.one)} close=${close}><${Stakes} toAccept stakes=${risky.stakes} /><//>`;
  const cells = (one) => [
    one.revision,
    html`<${Age} time=${one.created} /> ago`,
    html`<span class="breaks">${one.images.join(", ")}</span>`,
    html`<${Changes} of=${differences(kept[0].template, one.template)} />`,
    choice(one.revision, one.current, () => back(one)),
  ];
  return html`<div><${Table} columns=${["Revision", "First rolled out", "Images", "What would change", ""]} rows=${kept.map(cells)} /></div>
  ${object.metadata.annotations?.[HELM_RELEASE] && html`<${Note}>This changes only the pods of this workload, and Helm 4 then needs <code>--force-conflicts</code> for the next upgrade.
    ${" "}To return the whole release, run <code>helm -n ${object.metadata.namespace} rollback ${object.metadata.annotations[HELM_RELEASE]}</code>.<//>`}`;
}
