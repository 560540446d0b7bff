// A line over time, from zero to its highest point; moving over it tells the value there.
import { html, useState } from "../../vendor/preact.js";

const HEIGHT = 60;

/** `points`: numbers, or null where nothing is known; the first is at `start`, the others `step` seconds apart. */
export function Chart({ title, points, start, step, show }) {
  const [at, setAt] = useState(null);
  const known = points.filter((one) => one !== null);
  const most = Math.max(...known, 0);
  const last = at !== null && points[at] !== undefined ? points[at] : known.at(-1);
  const time = at === null ? "" : new Date(Date.parse(start) + at * step * 1000).toLocaleTimeString([], { hour: "2-digit", minute: "2-digit" });
  const move = ({ currentTarget, clientX }) => {
    const { left, width } = currentTarget.getBoundingClientRect();
    setAt(Math.max(0, Math.min(points.length - 1, Math.round(((clientX - left) / width) * (points.length - 1)))));
  };
  const now = last === null || last === undefined ? "unknown" : show(last);
  return html`<figure>
    <figcaption>${title} <strong>${now}</strong> <span class="small">${time || `peak ${show(most)}`}</span></figcaption>
    <svg class="chart" role="img" aria-label="${title}: ${now} now, at most ${show(most)}" viewBox="0 0 ${points.length - 1} ${HEIGHT}" preserveAspectRatio="none"
        onPointerMove=${move} onPointerLeave=${() => setAt(null)}>
      ${runs(points).map(([from, run]) => html`<path key=${from} d=${line(from, run, most || 1)} />`)}
      ${at !== null && html`<path class="at" d="M${at},0V${HEIGHT}" />`}
    </svg>
  </figure>`;
}

/** The stretches without a gap: [[index of the first, values]]. */
function runs(points) {
  const found = [];
  points.forEach((value, index) => {
    if (value === null) return;
    if (index > 0 && points[index - 1] !== null) found.at(-1)[1].push(value);
    else found.push([index, [value]]);
  });
  return found;
}

function line(from, values, most) {
  const steps = values.map((value, index) => `${from + index},${(HEIGHT - 2 - (value / most) * (HEIGHT - 6)).toFixed(2)}`);
  // One point alone would have no length.
  return `M${steps.join("L")}${steps.length === 1 ? "h0.5" : ""}`;
}
