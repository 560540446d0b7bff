// The production checklist, as the server evaluates it for `kybern status --checklist`.
import { html } from "../../vendor/preact.js";
import { useAnswer } from "../answers.js";
import { plural } from "../format.js";
import { Answered, Badge, Card } from "../parts/basics.js";
import { NextStep } from "./why.js";

const STATES = { done: { tone: "good", word: "Done" }, open: { tone: "busy", word: "Open" }, unchecked: { word: "Not checked" } };

export function Checklist() {
  // The server simulates the loss of nodes, so it is asked only once.
  const answer = useAnswer("/kybern/v1/checklist", {}, { every: 0 });
  return html`<h1>Can I leave it alone?</h1><${Answered} answer=${answer}>${({ points }) => html`
    <${Verdict} points=${points} />
    ${[...new Set(points.map((point) => point.group))].map((group) => html`<${Card} key=${group} title=${group}>
      <ul class="problems points">${points.filter((point) => point.group === group).map((point) => html`<${Point} key=${point.id} ...${point} />`)}</ul>
    <//>`)}`}<//>`;
}

function Verdict({ points }) {
  const count = (state) => points.filter((point) => point.state === state).length;
  return html`<div class="verdict ${points.every((point) => point.state === "done" || point.optional) ? "good" : "busy"}">
    <h2>${count("done")} of ${plural(points.length, "point")} done</h2>
    <p>${count("open")} open, ${count("unchecked")} not checked. <code>kybern status --checklist</code> shows the same.</p>
  </div>`;
}

function Point({ title, state, detail, command, optional }) {
  return html`<li><${Badge} ...${optional && state === "open" ? { word: "Optional" } : STATES[state]} />
    <div class="explained"><strong>${title}</strong><span class="why">${detail}</span>${command && html`<${NextStep} of=${{ text: "Next", command }} />`}</div>
  </li>`;
}
