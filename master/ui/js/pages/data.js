// All volumes with their backups, and the nodes' trash.
import { html } from "../../vendor/preact.js";
import { Volumes } from "../about/volumes.js";
import { useAllowed } from "../access.js";
import { useAnswer, useSummary } from "../answers.js";
import { filter } from "../filter.js";
import { plural } from "../format.js";
import { byId } from "../kinds.js";
import { ListBar } from "../parts/bar.js";
import { Age, Answered, Card, Empty, Note, Table } from "../parts/basics.js";
import { Confirm, runCommand } from "../parts/command.js";
import { ask } from "../parts/dialog.js";
import { route } from "../route.js";
import { NextStep } from "./why.js";

const TRASH = { id: "volumetrash", group: "kybern.io", plural: "volumetrash" };
const MAX_SHOWN = 40;
const SET_DESTINATION = { text: "Backups have no destination yet. An administrator sets it", command: "kybern config set volume_backup.destination=/mnt/backup" };

const isSafe = ({ backup }) => backup.state === "Saved" || backup.state === "Empty";

export function Data() {
  const { ns: namespace = "", q = "" } = route.value.query;
  const answer = useSummary("applications", namespace, { may: useAllowed("list", byId.value.get("persistentvolumeclaims"), { namespace }) });
  const mayTrash = useAllowed("list", TRASH);
  const all = answer.value?.volumes ?? [];
  const matching = filter(all, q);
  const shown = [...matching].sort((a, b) => isSafe(a) - isSafe(b)).slice(0, MAX_SHOWN);
  const namespaces = namespace ? [namespace] : [...new Set(shown.map((one) => one.namespace))];
  return html`<${ListBar} title="Data" count=${matching.length} total=${all.length} />
    <${Answered} answer=${answer}>${(summary) => html`
      ${all.length > 0 && html`<${Verdict} summary=${summary} />`}
      ${!shown.length && html`<${Empty}>${all.length ? "Nothing matches the filter." : "There are no volumes."}<//>`}
      ${namespaces.map((name) => html`<${Card} key=${name} title="Volumes in ${name}">
        <${Volumes} withDeleted namespace=${name} summary=${summary} volumes=${shown.filter((one) => one.namespace === name)} /><//>`)}
      ${matching.length > MAX_SHOWN && html`<${Note}>The filter finds the other ${plural(matching.length - MAX_SHOWN, "volume")}.<//>`}`}<//>
    ${mayTrash && html`<${Trash} namespace=${namespace} />`}`;
}

function Verdict({ summary: { volumes, hasDestination } }) {
  const unsafe = volumes.filter((one) => !isSafe(one));
  const tone = unsafe.some(({ backup }) => backup.state === "Failed") ? "bad" : unsafe.length || !hasDestination ? "busy" : "good";
  const safe = volumes.some(({ backup }) => backup.last) ? "Every volume with data is in a backup" : "No volume has data to keep yet";
  return html`<div class="verdict explained ${tone}">
    <h2>${unsafe.length ? `${plural(unsafe.length, "volume has", "volumes have")} no current backup` : safe}</h2>
    ${!hasDestination && html`<${NextStep} of=${SET_DESTINATION} />`}
  </div>`;
}

function Trash({ namespace }) {
  const answer = useAnswer("/kybern/v1/volumetrash", {}, { every: 60_000 });
  const cells = (item) => [
    item.claim || item.path,
    `${item.reason}${item.secondary ? " (a secondary copy, which may lack writes)" : ""}`,
    item.node,
    item.storage,
    item.time && html`<${Age} time=${item.time} /> ago`,
    html`<${BringBack} item=${item} />`,
  ];
  return html`<${Card} title="Trash"><${Answered} answer=${answer}>${({ items, warnings }) => html`
    ${warnings.map((warning) => html`<${Note} tone="busy">${warning}<//>`)}
    <${Table} columns=${["Claim", "Reason", "Node", "Size", "Since", ""]} rows=${items.filter((item) => !namespace || item.claim.startsWith(`${namespace}/`)).map(cells)}
      empty=${warnings.length ? "Nothing was found, but the list is incomplete." : "The trash is empty."} />`}<//><//>`;
}

function BringBack({ item }) {
  const [namespace, claim] = item.claim.split("/");
  const mayRead = useAllowed("get", TRASH);
  const mayCreate = useAllowed("create", byId.value.get("persistentvolumeclaims"), { namespace });
  const act = (fields) => runCommand(`Bringing back ${fields.claim}`, { ...fields, action: "undelete", entry: item.name, overwrite: "overwrite" in fields });
  const content = ({ close }) => html`<${Confirm} verb="Bring back" act=${act} close=${close}>
    <p>The files in the trash of ${item.node} go into this claim, which is created if it is missing.</p>
    <label for="into-namespace">Namespace</label><input id="into-namespace" name="namespace" required defaultValue=${namespace} />
    <label for="into-claim">Claim</label><input id="into-claim" name="claim" required defaultValue=${claim} />
    <label><input type="checkbox" name="overwrite" /> Replace all files that this claim has now, and restart its pods</label>
  <//>`;
  return mayRead && mayCreate && html`<div class="actions"><button onClick=${() => ask(`Bring back ${item.claim || item.name}?`, content)}>Bring back</button></div>`;
}
