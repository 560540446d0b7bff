// Everything that runs pods, of every kind, with how far each rollout is.
import { html, useMemo } from "../../vendor/preact.js";
import { filter } from "../filter.js";
import { judgeWorkload, progress } from "../health.js";
import { byId } from "../kinds.js";
import { useList } from "../lists.js";
import { ListBar } from "../parts/bar.js";
import { Age, Badge, Bar, isRefused, ListsNote } from "../parts/basics.js";
import { Grid } from "../parts/grid.js";
import { linkTo, route } from "../route.js";

export const WORKLOADS = ["deployments.apps", "statefulsets.apps", "daemonsets.apps", "cronjobs.batch", "jobs.batch"];

/** All of them live: rows with `object` and `judged`. Jobs of CronJobs are shown there. */
export function useWorkloads(namespace) {
  const lists = WORKLOADS.map((id) => useList(byId.value.get(id), { namespace, whole: true }));
  const parts = lists.map((list) => list.all.value);
  const rows = useMemo(
    () =>
      parts.flat().filter((row) => !(row.object.kind === "Job" && row.owner)).map((row) => ({
        ...row,
        judged: judgeWorkload(row.object),
        text: `${row.object.kind} ${images(row.object)} ${judgeWorkload(row.object).word}`,
      })),
    parts,
  );
  const loading = lists.some((list) => list.state.value === "loading");
  return { rows, lists, loading };
}

export function images({ spec }) {
  const template = spec.jobTemplate?.spec.template ?? spec.template;
  return (template?.spec?.containers ?? []).map((one) => one.image).join(", ");
}

function count({ object }) {
  const told = progress(object);
  return told ? `${told.ready}/${told.wanted}` : object.spec.schedule ?? "";
}

const COLUMNS = [
  { title: "Namespace", get: (row) => row.namespace, minor: true },
  { title: "Name", get: (row) => row.name, grow: true },
  { title: "Kind", get: (row) => row.object.kind, minor: true },
  { title: "State", get: (row) => row.judged.word, show: (row) => html`<${Badge} ...${row.judged} title=${row.judged.why} />` },
  {
    title: "Ready",
    get: (row) => `${count(row)}000000000000`,
    order: count,
    minor: true,
    show: (row) => {
      const told = progress(row.object);
      return html`<span class="rollout">${told && html`<${Bar} ...${told} label="rollout of ${row.name}" />`}${count(row)}</span>`;
    },
  },
  { title: "Images", get: (row) => images(row.object), minor: true },
  { title: "Age", get: () => "10d10h", order: (row) => 1e14 - Date.parse(row.created), show: (row) => html`<${Age} time=${row.created} />`, minor: true },
];

export function Workloads() {
  const { ns: namespace = "", q = "" } = route.value.query;
  const { rows, lists } = useWorkloads(namespace);
  const found = useMemo(() => filter(rows, q), [rows, q]);
  const columns = namespace ? COLUMNS.slice(1) : COLUMNS;
  const allowed = lists.filter((list) => !isRefused(list));
  const waiting = (allowed.length ? allowed : lists).find((list) => list.state.value !== "live");
  return html`<${ListBar} title="Workloads" count=${found.length} total=${rows.length} />
    <${ListsNote} lists=${lists} />
    <${Grid} fill label="Workloads" columns=${columns} rows=${found} link=${(row) => linkTo(kindIdOf(row.object), row.namespace, row.name)}
      list=${waiting} empty=${q ? "Nothing matches the filter." : allowed.length < lists.length ? "Nothing that you may see runs here." : "Nothing runs here yet."} />`;
}

const IDS = { Deployment: 0, StatefulSet: 1, DaemonSet: 2, CronJob: 3, Job: 4 };

export function kindIdOf({ kind }) {
  return WORKLOADS[IDS[kind]];
}
