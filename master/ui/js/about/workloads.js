// What runs pods: how far the rollout is, and the pods themselves.
import { html, useMemo } from "../../vendor/preact.js";
import { selectorOf } from "../actions.js";
import { judgeWorkload, progress } from "../health.js";
import { byId } from "../kinds.js";
import { useList } from "../lists.js";
import { Age, Badge, Bar, Card, Facts, ListNote } from "../parts/basics.js";
import { Grid } from "../parts/grid.js";
import { linkTo } from "../route.js";
import { Conditions, Metadata } from "./general.js";
import { Pods } from "./pods.js";

export function WorkloadSummary({ object }) {
  const { metadata, spec } = object;
  const told = progress(object);
  // A Deployment's pods belong to its ReplicaSets; its selector finds those of all of them.
  const owner = object.kind === "Deployment" ? "" : metadata.uid;
  const which = spec.selector ? { namespace: metadata.namespace, labels: selectorOf(object) } : null;
  return html`
    <${Card} title="Rollout">
      <p class="rollout big"><${Bar} ...${told} label="rollout" />${told.ready} of ${told.wanted} ready</p>
      <${Facts} of=${[
        ["Up to date", object.kind === "Job" ? "" : `${told.updated} of ${told.wanted}`],
        ["Images", (spec.template.spec.containers ?? []).map((one) => one.image).join(", ")],
        ["Strategy", spec.strategy?.type ?? spec.updateStrategy?.type],
        ["Failed pods", object.status?.failed],
      ]} />
    <//>
    <${Metadata} object=${object} />
    <${Pods} which=${which} owner=${owner} />
    <${Conditions} object=${object} />`;
}

const COLUMNS = [
  { title: "Name", get: (row) => row.name, grow: true },
  { title: "State", get: (row) => row.judged.word, show: (row) => html`<${Badge} ...${row.judged} />` },
  { title: "Age", get: () => "10d10h", order: (row) => row.created, show: (row) => html`<${Age} time=${row.created} />` },
];

export function CronJobSummary({ object }) {
  const { metadata, spec, status = {} } = object;
  const list = useList(byId.value.get("jobs.batch"), { namespace: metadata.namespace, whole: true });
  const all = list.all.value;
  const rows = useMemo(() => all.filter((row) => row.owner === metadata.uid).map((row) => ({ ...row, judged: judgeWorkload(row.object) })), [all, metadata.uid]);
  return html`
    <${Card} title="Schedule"><${Facts} of=${[
      ["Runs", spec.schedule],
      ["Time zone", spec.timeZone],
      ["Last run", status.lastScheduleTime && html`<${Age} time=${status.lastScheduleTime} /> ago`],
      ["Last success", status.lastSuccessfulTime && html`<${Age} time=${status.lastSuccessfulTime} /> ago`],
      ["Concurrency policy", spec.concurrencyPolicy],
    ]} /><//>
    <${Metadata} object=${object} />
    <${Card} title="Jobs (${rows.length})" wide><${ListNote} list=${list} />
      <${Grid} label="Jobs" columns=${COLUMNS} rows=${rows} order=${{ by: "Age", down: true }} link=${(row) => linkTo("jobs.batch", row.namespace, row.name)} list=${list} empty="It has not run yet." />
    <//>`;
}
