// The deploys of a Compose project, as `kybern compose history` lists them.
import { html } from "../../vendor/preact.js";
import { useAllowed } from "../access.js";
import { useAnswer } from "../answers.js";
import { byId } from "../kinds.js";
import { Age, Answered, Badge, Card, Table } from "../parts/basics.js";

const MAX_CHANGES = 3;
const RESULTS = {
  running: { tone: "busy", word: "Running" },
  applied: { word: "Applied", title: "Nobody has waited for the services to become healthy." },
  succeeded: { tone: "good", word: "Succeeded" },
  failed: { tone: "bad", word: "Failed" },
  "cut off": { tone: "bad", word: "Cut off" },
};

/** Another `version` asks for the list anew. */
export function Deploys({ namespace, project, version }) {
  const may = useAllowed("get", byId.value.get("configmaps"), { namespace });
  const answer = useAnswer("/kybern/v1/summaries/deploys", { namespace, project }, { may, version });
  return html`<${Card} title="Deploys"><${Answered} answer=${answer}>
    ${({ items }) => html`<${Table} columns=${["Deploy", "When", "Who", "Commit", "Changes", "Result"]} rows=${items.map(cells)} empty="No deploy is recorded." />`}
  <//><//>`;
}

function cells({ number, command, started, user, commit, changes = [], result }) {
  const rest = changes.slice(MAX_CHANGES);
  return [
    html`${number}<span class="why">${[command.verb, ...(command.arguments ?? [])].join(" ")}</span>`,
    html`<${Age} time=${started} /> ago`,
    user,
    commit,
    html`<div>${changes.slice(0, MAX_CHANGES).map((line) => html`<div>${line}</div>`)}
      ${rest.length > 0 && html`<details><summary>${rest.length} more</summary>${rest.join("; ")}</details>`}</div>`,
    html`<${Badge} ...${RESULTS[result]} />`,
  ];
}
