// The deploys of a Compose project, as `kybern compose history` lists them.
import { html } from "../../vendor/preact.js";
import { useAllowed } from "../access.js";
import { useAnswer } from "../answers.js";
import { byId } from "../kinds.js";
import { Age, Answered, Badge, Card, Table } from "../parts/basics.js";
import { Changes } from "../parts/summary.js";

export const COLUMNS = ["Deploy", "When", "Who", "Commit", "Changes", "Result"];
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
    ${({ items }) => html`<${Table} columns=${COLUMNS} rows=${items.map((one) => deployCells(one.number, one))} empty="No deploy is recorded." />`}
  <//><//>`;
}

/** A row for COLUMNS. Of a deploy that the journal no longer has, only the number is known. */
export function deployCells(number, deploy) {
  if (!deploy) return [number, ...COLUMNS.slice(1).map(() => "")];
  const { command, started, user, commit, changes = [], result } = deploy;
  return [
    html`${number}<span class="why">${[command.verb, ...(command.arguments ?? [])].join(" ")}</span>`,
    html`<${Age} time=${started} /> ago`,
    user,
    commit,
    html`<${Changes} of=${changes} />`,
    html`<${Badge} ...${RESULTS[result]} />`,
  ];
}
