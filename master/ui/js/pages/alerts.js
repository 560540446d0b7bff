// The alerts and silences of `kybern alert`.
import { html } from "../../vendor/preact.js";
import { useAllowed, useAllowedPath } from "../access.js";
import { useAnswer, useSummary } from "../answers.js";
import { moment } from "../format.js";
import { Age, Answered, Badge, Card, Note, Table } from "../parts/basics.js";
import { Confirm, runCommand } from "../parts/command.js";
import { ask } from "../parts/dialog.js";
import { ObjectLink } from "./why.js";

const PATH = "/kybern/v1/alerts";
const SETTINGS = { id: "settings", group: "kybern.io", plural: "settings" };
const TONES = { Firing: "busy", Flapping: "busy", Pending: "busy", Resolved: "good" };
const DURATIONS = { "2h": "2 hours", "1d": "1 day", "7d": "7 days", forever: "Until the silence is ended" };

export function Alerts() {
  const alerts = useAnswer(PATH, {}, { may: useAllowedPath(PATH) });
  const silences = useSummary("silences", "", { may: useAllowedPath("/configz") });
  const may = useAllowed("update", SETTINGS);
  const button = (text, act) => may && html`<div class="actions"><button onClick=${act}>${text}</button></div>`;
  const alertCells = ({ finding, state, since, undelivered }) => [
    html`${finding.object && html`<${ObjectLink} of=${finding.object} />`}<span class="why">${finding.object?.namespace}</span>`,
    html`<${Badge} tone=${state === "Firing" && finding.severity === "Critical" ? "bad" : TONES[state]} word=${state} />${undelivered.length > 0 && html`<span class="why">Not delivered to ${undelivered.join(", ")}</span>`}`,
    html`${finding.reason}<span class="why">${finding.cause}</span>`,
    since && html`<${Age} time=${since} /> ago`,
    state !== "Silenced" && state !== "Resolved" && button("Silence", () => silence(finding)),
  ];
  const silenceCells = ([id, one]) => [
    one.object || "Every object",
    one.namespace || "All",
    one.reason || "All",
    one.until ? moment(one.until) : "No end",
    one.comment,
    button("End", () => runCommand("Ending the silence", { action: "unsilence", id })),
  ];
  return html`<h1>Alerts</h1>
    <${Card} title="Current alerts"><${Answered} answer=${alerts}>${({ off, receivers, alerts: items }) => html`
      ${off ? html`<${Note} tone="busy">Nobody is notified: ${off}<//>` : html`<p class="small">Alerts go to ${receivers.join(", ")}.</p>`}
      <${Table} columns=${["About", "State", "Cause", "Sent", ""]} rows=${items.map(alertCells)} empty=${!off && "There are no alerts."} />`}<//><//>
    <${Card} title="Silences"><${Answered} answer=${silences}>${({ items }) => html`
      <${Table} columns=${["About", "Namespace", "Reason", "Until", "Comment", ""]} rows=${Object.entries(items).map(silenceCells)} empty="Nothing is silenced." />`}<//><//>`;
}

function silence({ reason, object: about }) {
  const namespace = about?.namespace ?? "";
  const object = about ? `${about.kind.toLowerCase()}/${about.name}` : "";
  const act = (fields) => runCommand(`Silencing ${reason}`, { ...fields, action: "silence", reason, namespace });
  ask(`Silence ${reason}?`, ({ close }) => html`<${Confirm} verb="Silence" act=${act} close=${close}>
    <label for="object">About</label>
    <select id="object" name="object">${object && html`<option>${object}</option>`}<option value="">Everything in ${namespace || "the cluster"}</option></select>
    <label for="duration">For</label>
    <select id="duration" name="duration">${Object.entries(DURATIONS).map(([value, text]) => html`<option value=${value}>${text}</option>`)}</select>
  <//>`);
}
