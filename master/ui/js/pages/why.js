// Why something is not ready, as the server explains it, and what to do. Servers that cannot explain show nothing.
import { html } from "../../vendor/preact.js";
import { TONES } from "../health.js";
import { byId, kinds } from "../kinds.js";
import { Badge, say } from "../parts/basics.js";
import { Link } from "../parts/link.js";
import { linkTo } from "../route.js";
import { WHY, useStory } from "../stories.js";

// The cause may change without the object: a pod gets its image, and then lacks a key.
const again = ({ state }) => (state === "Fine" ? 0 : 20_000);

/** The whole answer, as a card. `version` is the object's. */
export function Why(about) {
  const { told } = useStory(WHY, about, { again });
  if (!told?.finding) return null;
  return html`<section class="card explained" aria-label="Why">
    <h2>Why</h2><${Finding} of=${told.finding} />
    ${told.others.map((other, index) => html`<${Finding} key=${index} of=${other} />`)}
    ${told.chain.length > 1 && html`<ol class="chain">${told.chain.map((link, index) => html`<${Step} key=${index} of=${link} />`)}</ol>`}
    ${told.unseen.length > 0 && html`<p class="small">Not seen: ${told.unseen.join("; ")}</p>`}
  </section>`;
}

/** The cause and the next step in an answer of the server; without one, what is known anyway. */
export function Cause({ answer, known }) {
  const last = answer?.chain.at(-1);
  if (answer?.unknown && !answer.finding) return html`<div class="explained"><p class="cause">Not seen: ${answer.unseen.join("; ")}</p></div>`;
  const otherwise = last ? `${last.object.kind} ${last.object.name} ${last.says}` : known;
  return html`<div class="explained">
    ${answer?.finding ? html`<${Finding} of=${answer.finding} />` : html`<p class="cause">${otherwise}</p>`}</div>`;
}

export function Finding({ of: { cause, next, lines } }) {
  return html`<p class="cause">${cause}</p>
    ${lines.length > 0 && html`<pre class="text" tabindex="0" aria-label="Last log lines">${lines.join("\n")}</pre>`}
    <${NextStep} of=${next} />`;
}

export function NextStep({ of: next }) {
  return html`<p class="next">${next.text}${next.command && html`: <code>${next.command}</code>
      <button class="quiet" onClick=${() => navigator.clipboard?.writeText(next.command).then(() => say("Copied."))}>Copy</button>`}</p>`;
}

function Step({ of: { object, state, says } }) {
  return html`<li><${Badge} tone=${TONES[state]} word=${state} /><span><${ObjectLink} of=${object} /> ${says}</span></li>`;
}

/** An object's kind and name, as a link if it has a page. */
export function ObjectLink({ of: object }) {
  const kind = byId.value.get(`${object.kind.toLowerCase()}s`) ?? kinds.value.find((one) => one.kind === object.kind);
  const name = object.name === object.kind.toLowerCase() && !kind ? `The ${object.name}` : `${object.kind} ${object.name}`;
  return kind ? html`<${Link} to=${linkTo(kind, object.namespace, object.name)}>${name}<//>` : name;
}
