// Is it all right? The answer first, then what needs a look, then how full the cluster is.
import { html, useMemo } from "../../vendor/preact.js";
import { useAllowed } from "../access.js";
import { plural } from "../format.js";
import { judgeClaim, judgeNode, judgePod, judgeServices, speaksFor } from "../health.js";
import { byId } from "../kinds.js";
import { useList } from "../lists.js";
import { Age, Badge, Card, ListNote, Note } from "../parts/basics.js";
import { link, linkTo, linkToList, route } from "../route.js";
import { EventTable, useEvents } from "./events.js";
import { kindIdOf, useWorkloads } from "./workloads.js";
import { Cause } from "./why.js";

// More are counted, not listed.
const MOST = 30;
// What has just begun is not a fault yet.
const PATIENCE = 120_000;

export function Overview() {
  const { ns: namespace = "" } = route.value.query;
  const kinds = byId.value;
  const mayNodes = useAllowed("list", kinds.get("nodes"));
  const nodes = useList(mayNodes ? kinds.get("nodes") : null, { whole: true });
  const pods = useList(kinds.get("pods"), { namespace });
  const claims = useList(kinds.get("persistentvolumeclaims"), { namespace, whole: true });
  const classes = useClasses();
  const services = useList(kinds.get("services"), { namespace, whole: true });
  const { rows: workloads, lists, loading } = useWorkloads(namespace);
  const events = useEvents(namespace);
  const found = {
    nodes: nodes.all.value.map((row) => ({ ...row, kind: "nodes", judged: judgeNode(row.object) })),
    workloads: workloads.map((row) => ({ ...row, kind: kindIdOf(row.object) })),
    pods: useJudgedPods(pods),
    claims: claims.all.value.map((row) => ({ ...row, kind: "persistentvolumeclaims", judged: judgeClaim(row.object, classes) })),
    services: useJudgedServices(services, pods, workloads),
  };
  const broken = [...lists, pods].find((list) => list.error.value);
  if (broken) return html`<h1>Overview</h1><${ListNote} list=${broken} />${!namespace && html`<${Note}>Choose a namespace above.<//>`}`;
  const waiting = loading || [nodes, pods, services, claims].some((list) => list.state.value === "loading");
  const problems = worst(found);
  // The first piece of a long list can show that something is wrong, but not that all is well.
  const partial = [...lists, nodes, pods, services, claims].some((list) => list.state.value === "filling");
  const warnings = events.rows.filter((row) => row.type === "Warning");
  return html`
    <${Verdict} waiting=${waiting || (partial && !problems.length)} problems=${problems} />
    <div class="tiles">
      ${mayNodes && html`<${Tile} name="Nodes" rows=${found.nodes} to=${linkToList("nodes")} />`}
      <${Tile} name="Workloads" rows=${found.workloads} to=${link(["workloads"])} />
      <${Tile} name="Pods" rows=${found.pods} to=${linkToList("pods")} />
      <${Tile} name="Services" rows=${found.services} to=${linkToList("services")} />
      <${Tile} name="Volume claims" rows=${found.claims} to=${linkToList("persistentvolumeclaims")} />
    </div>
    ${!waiting && problems.length > 0 && html`<${Card} title="Needs attention" wide><${Problems} of=${problems} /><//>`}
    <${Card} title="Latest warnings" wide more=${html`<a href=${link(["events"])}>All events</a>`}>
      <${EventTable} rows=${latest(warnings)} empty="No warnings." />
    <//>`;
}

function useJudgedPods(list) {
  const rows = list.all.value;
  const columns = list.columns.value;
  return useMemo(() => {
    const [ready, status] = ["Ready", "Status"].map((name) => columns.findIndex((one) => one.name === name));
    return rows.map((row) => ({ ...row, kind: "pods", judged: judgePod(row.cells[ready], row.cells[status]) }));
  }, [rows, columns]);
}

/** The StorageClasses by name; null when the user may not see them, or they are not there yet. */
function useClasses() {
  const kind = byId.value.get("storageclasses.storage.k8s.io");
  const may = useAllowed("list", kind);
  const list = useList(may ? kind : null, { whole: true });
  return may && list.state.value === "live" ? new Map(list.all.value.map((row) => [row.name, row.object])) : null;
}

function useJudgedServices(list, pods, workloads) {
  const rows = list.all.value;
  const there = pods.all.value;
  // Who is not there yet may be in the rest of the list.
  const complete = pods.state.value === "live";
  return useMemo(() => {
    const made = workloads.map(({ namespace, object: { spec } }) => ({ namespace, labels: (spec.jobTemplate?.spec ?? spec).template?.metadata?.labels ?? {} }));
    return judgeServices(complete ? rows : [], [...made, ...there]).map((row) => ({ ...row, kind: "services" }));
  }, [rows, there, complete, workloads]);
}

function latest(rows) {
  return [...rows].sort((a, b) => (a.time < b.time ? 1 : -1)).slice(0, 12);
}

/** What is bad, or has been on its way for too long; a workload speaks for its pods. */
function worst({ nodes, workloads, pods, services, claims }) {
  const old = (row) => Date.now() - Date.parse(row.created) > PATIENCE;
  const wrong = (row) => row.judged.tone === "bad" || (row.judged.tone === "busy" && !row.judged.working && old(row));
  const told = workloads.filter(wrong);
  const silent = pods.filter((pod) => wrong(pod) && !told.some((row) => speaksFor(row, pod)));
  return [...nodes.filter(wrong), ...told, ...[...services, ...claims].filter(wrong), ...silent];
}

function Verdict({ waiting, problems }) {
  if (waiting) return html`<div class="verdict"><h1>Looking…</h1></div>`;
  if (!problems.length) return html`<div class="verdict good"><h1>All is well</h1><p>Everything is running as it should.</p></div>`;
  const bad = problems.filter((row) => row.judged.tone === "bad").length;
  return html`<div class="verdict ${bad ? "bad" : "busy"}">
    <h1>${plural(problems.length, "thing needs", "things need")} attention</h1>
  </div>`;
}

function Tile({ name, rows, to }) {
  const count = (tone) => rows.filter((row) => row.judged.tone === tone).length;
  const [bad, busy, good] = [count("bad"), count("busy"), count("good")];
  return html`<a class="tile" href=${to}>
    <span class="name">${name}</span>
    <span class="figure">${good.toLocaleString("en")}<span class="of"> of ${(good + busy + bad).toLocaleString("en")}</span></span>
    <span class="small">${bad > 0 && html`<${Badge} tone="bad" word=${`${bad} unhealthy`} />`} ${busy > 0 && html`<${Badge} tone="busy" word=${`${busy} in progress`} />`}
      ${!bad && !busy && (good ? "healthy" : "none")}</span>
  </a>`;
}

function Problems({ of }) {
  return html`<ul class="problems">
    ${of.slice(0, MOST).map((row) => html`<li key=${row.uid}>
      <${Badge} ...${row.judged} />
      <span><a href=${linkTo(row.kind, row.namespace, row.name)}>${row.name}</a>
        <span class="small"> ${row.object?.kind ?? "Pod"}${row.namespace && ` in ${row.namespace}`}, <${Age} time=${row.created} /></span>
        <${Cause} kind=${row.kind} namespace=${row.namespace} name=${row.name} version=${row.object?.metadata.resourceVersion} known=${row.judged.why} /></span>
    </li>`)}
  </ul>
  ${of.length > MOST && html`<p class="note">and ${plural(of.length - MOST, "more")}</p>`}`;
}
