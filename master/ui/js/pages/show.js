// One object: what matters of its kind, and tabs for its text, events, logs and shell.
import { html } from "../../vendor/preact.js";
import { aboutOf } from "../about/kinds.js";
import { useAllowed } from "../access.js";
import { byId, title } from "../kinds.js";
import { useObject } from "../lists.js";
import { Age, Badge, Empty, Failure, Loading, Note, Tabs } from "../parts/basics.js";
import { Link } from "../parts/link.js";
import { linkToList, route } from "../route.js";
import { Actions } from "./actions.js";
import { Edit, OrphanedDraft } from "./edit.js";
import { EventTable, useEvents } from "./events.js";
import { hasPods, Logs, WorkloadLogs } from "./logs.js";
import { Terminal } from "./terminal.js";
import { Timeline, useTimed } from "./timeline.js";
import { Why } from "./why.js";

export function Show({ id, namespace, name }) {
  const kind = byId.value.get(id);
  if (!kind) return html`<${Note} tone="bad">This server has no kind “${id}”.<//>`;
  return html`<${Known} kind=${kind} namespace=${namespace} name=${name} />`;
}

function Known({ kind, namespace, name }) {
  const { object, state, error } = useObject(kind, namespace, name);
  const timed = useTimed(kind, namespace);
  const pod = { namespace, name: kind.id === "pods" ? name : "" };
  const mayLogs = useAllowed("get", pod.name || hasPods(kind) ? byId.value.get("pods") : null, { ...pod, subresource: "log" });
  const mayShell = useAllowed("create", pod.name ? kind : null, { ...pod, subresource: "exec" });
  if (error) return html`<h1>${name}</h1><${Failure} error=${error} /><${OrphanedDraft} kind=${kind} namespace=${namespace} name=${name} />`;
  if (!object && state === "live" && route.value.query.tab === "logs" && (kind.id === "pods" || hasPods(kind))) {
    return html`<h1>${name}</h1><${Note}>There is no ${kind.kind} ${name} (any more). These are the logs that the nodes have kept.<//>
      <${WorkloadLogs} kind=${kind} namespace=${namespace} name=${name} period="86400" />`;
  }
  if (!object) return html`<h1>${name}</h1>${state === "live" ? html`<${Empty}>There is no ${kind.kind} ${name} (any more).<//>
    <${OrphanedDraft} kind=${kind} namespace=${namespace} name=${name} />` : html`<${Loading} />`}`;
  const about = aboutOf(kind);
  const judged = about.judge?.(object);
  const tabs = [["", "Summary"], mayLogs && ["logs", "Logs"], mayShell && ["shell", "Terminal"], ["yaml", "YAML"], ["events", "Events"], timed && ["timeline", "Timeline"]];
  const open = route.value.query.tab ?? "";
  return html`
    <div class="object-bar">
      <p class="crumbs"><${Link} to=${linkToList(kind)}>${title(kind)}<//>${namespace && html` / <${Link} to=${linkToList(kind, { ns: namespace })}>${namespace}<//>`}</p>
      <h1>${name} ${object.metadata.deletionTimestamp ? html`<${Badge} tone="busy" word="Being deleted" />` : judged && html`<${Badge} ...${judged} />`}</h1>
      <span class="small"><${Age} time=${object.metadata.creationTimestamp} /> old</span>
      <span class="space"></span>
      <${Actions} kind=${kind} object=${object} />
    </div>
    <${Tabs} of=${tabs} />
    <${Tab} open=${open} kind=${kind} object=${object} about=${about} judged=${judged} />`;
}

function Tab({ open, kind, object, about, judged }) {
  switch (open) {
    case "logs":
      return kind.id === "pods" ? html`<${Logs} pod=${object} />` : html`<${WorkloadLogs} kind=${kind} namespace=${object.metadata.namespace} name=${object.metadata.name} />`;
    case "shell":
      return html`<${Terminal} pod=${object} />`;
    case "yaml":
      return html`<${Edit} kind=${kind} object=${object} />`;
    case "timeline":
      return html`<${Timeline} kind=${kind} object=${object} />`;
    case "events":
      return html`<${OwnEvents} object=${object} />`;
    default:
      return html`
        ${judged?.why && html`<${Note} tone=${judged.tone}>${judged.why}<//>`}
        ${judged?.tone !== "idle" && html`<${Why} kind=${kind.id} namespace=${object.metadata.namespace} name=${object.metadata.name} version=${object.metadata.resourceVersion} />`}
        <div class="cards"><${about.Summary} kind=${kind} object=${object} /></div>`;
  }
}

function OwnEvents({ object }) {
  const { rows, list } = useEvents(object.metadata.namespace ?? "", object);
  return html`<${EventTable} fill about list=${list} rows=${rows} empty="No recent events." />`;
}
