// Why something is not ready, as the server explains it, and what to do. Servers that cannot explain show nothing.
import { html } from "../../vendor/preact.js";
import { byId, kinds } from "../kinds.js";
import { Badge, say } from "../parts/basics.js";
import { linkTo } from "../route.js";
import { useStory, useVisible } from "../stories.js";

const PATH = "/kybern/v1/why";
const TONES = { Fine: "good", Waiting: "busy", Broken: "bad" };
// The cause may change without the object: a pod gets its image, and then lacks a key.
const again = ({ state }) => (state === "Fine" ? 0 : 20_000);

/** The whole answer, as a card. `version` is the object's. */
export function Why(about) {
  const { told } = useStory(PATH, about, { again });
  if (!told?.finding) return null;
  return html`<section class="card explained" aria-label="Why">
    <h2>Why</h2><${Finding} of=${told.finding} />
    ${told.others.map((other, index) => html`<${Finding} key=${index} of=${other} />`)}
    ${told.chain.length > 1 && html`<ol class="chain">${told.chain.map((link, index) => html`<${Link} key=${index} of=${link} />`)}</ol>`}
    ${told.unseen.length > 0 && html`<p class="small">Not seen: ${told.unseen.join("; ")}</p>`}
  </section>`;
}

/** The cause and the next step, asked for when it comes into view; until then, or without a cause, what is known anyway. */
export function Cause({ known, ...about }) {
  const [ref, wanted] = useVisible();
  const { told } = useStory(PATH, about, { wanted, again });
  const last = told?.chain.at(-1);
  const otherwise = known || (last && `${last.object.kind} ${last.object.name} ${last.says}`);
  return html`<div class="explained" ref=${ref}>
    ${told?.finding ? html`<${Finding} of=${told.finding} />` : html`<p class="cause">${otherwise || "…"}</p>`}</div>`;
}

function Finding({ of: { cause, next, lines } }) {
  return html`<p class="cause">${cause}</p>
    ${lines.length > 0 && html`<pre class="text" tabindex="0" aria-label="Last log lines">${lines.join("\n")}</pre>`}
    <p class="next">${next.text}${next.command && html`: <code>${next.command}</code>
      <button class="quiet" onClick=${() => navigator.clipboard?.writeText(next.command).then(() => say("Copied."))}>Copy</button>`}</p>`;
}

function Link({ of: { object, state, says } }) {
  const kind = byId.value.get(`${object.kind.toLowerCase()}s`) ?? kinds.value.find((one) => one.kind === object.kind);
  const name = `${object.kind} ${object.name}`;
  return html`<li><${Badge} tone=${TONES[state]} word=${state} />
    <span>${kind ? html`<a href=${linkTo(kind, object.namespace, object.name)}>${name}</a>` : name} ${says}</span></li>`;
}
