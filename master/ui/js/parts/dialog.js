// One dialog at a time, over the page; the browser keeps the focus in it and closes it with Escape.
import { html, signal, useEffect, useRef } from "../../vendor/preact.js";

const shown = signal(null);

/** Show a dialog; `content` is a component that gets `close`. */
export function ask(title, content, { wide = false } = {}) {
  shown.value = { title, content, wide };
}

export function closeDialog() {
  shown.value = null;
}

export function isShown(content) {
  return shown.value?.content === content;
}

export function Dialogs() {
  const element = useRef(null);
  const one = shown.value;
  useEffect(() => {
    if (one && !element.current.open) element.current.showModal();
  }, [one]);
  if (!one) return null;
  return html`<dialog ref=${element} class=${one.wide ? "wide" : ""} aria-labelledby="dialog-title" onClose=${closeDialog}>
    <header><h2 id="dialog-title">${one.title}</h2><button class="quiet" aria-label="Close" onClick=${closeDialog}>×</button></header>
    <${one.content} close=${closeDialog} />
  </dialog>`;
}
