// A text with line numbers, and below it the messages about its lines.
import { html, useEffect, useRef, useState } from "../../vendor/preact.js";

const LINE = 19;

/** `marks`: [{line, message}]. The text is the textarea's own; `onInput` tells of changes. */
export function Editor({ text, marks = [], onInput, label }) {
  const area = useRef(null);
  const [top, setTop] = useState(0);
  const lines = text.split("\n");
  const marked = new Map();
  for (const { line, message } of marks) marked.set(line, [...(marked.get(line) ?? []), message]);
  useEffect(() => {
    const first = Math.min(...marked.keys());
    if (!Number.isFinite(first)) return;
    const { scrollTop, clientHeight } = area.current;
    const at = (first - 1) * LINE;
    if (at < scrollTop || at > scrollTop + clientHeight - 3 * LINE) area.current.scrollTop = at - 4 * LINE;
  }, [marks]);

  function onKeyDown(event) {
    if (event.key !== "Tab" || event.shiftKey || event.ctrlKey || event.altKey) return;
    // Escape, then Tab leaves the text.
    if (area.current.dataset.leaving) return;
    event.preventDefault();
    document.execCommand("insertText", false, "  ");
  }
  const start = Math.max(0, Math.floor(top / LINE) - 5);
  const shown = lines.slice(start, start + 120);
  return html`<div class="editor">
    <div class="gutter" aria-hidden="true"><div style=${{ transform: `translateY(${start * LINE - top}px)` }}>
      ${shown.map((_, index) => html`<span key=${start + index} class=${marked.has(start + index + 1) ? "bad" : ""}>${start + index + 1}</span>`)}
    </div></div>
    <textarea ref=${area} aria-label=${label} spellcheck=${false} autocapitalize="off" autocomplete="off" wrap="off" value=${text}
      aria-invalid=${marks.length > 0} aria-describedby="editor-marks"
      onInput=${(event) => onInput(event.currentTarget.value)} onScroll=${(event) => setTop(event.currentTarget.scrollTop)}
      onKeyDown=${(event) => {
        if (event.key === "Escape") area.current.dataset.leaving = "yes";
        else if (event.key !== "Tab") delete area.current.dataset.leaving;
        onKeyDown(event);
      }}></textarea>
    <div class="marks" id="editor-marks" tabindex=${marks.length ? 0 : undefined}>
      ${[...marked].map(([line, messages]) => html`<p key=${line} data-line=${line}><strong>Line ${line}:</strong> ${messages.join("; ")}</p>`)}
    </div>
  </div>`;
}
