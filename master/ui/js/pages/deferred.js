// These pages and the manifest editor are more than half of the modules, and neither the overview nor a list needs them to appear.
import { html, signal } from "../../vendor/preact.js";
import { Loading, Note, say } from "../parts/basics.js";

// They are fetched soon in any case: later the master may be down, or upgraded and serving modules that do not fit.
const PREFETCH_AFTER = 2000;
// Browsers remember a failed import, so trying again would not help.
const FAILED = "Part of the dashboard could not be loaded. Reload the page.";

/** The modules' exports: undefined until they are loaded, null if that failed. */
const loaded = signal(undefined);
let loading;

function load() {
  loading ??= Promise.all([
    import("./alerts.js"),
    import("./application.js"),
    import("./checklist.js"),
    import("./cluster.js"),
    import("./create.js"),
    import("./data.js"),
    import("./ingresses.js"),
    import("./nodes.js"),
    import("./show.js"),
  ]).then(
    (modules) => (loaded.value = Object.assign({}, ...modules)),
    () => (loaded.value = null),
  );
  return loading;
}
setTimeout(load, PREFETCH_AFTER);

/** `page` is the name of the component that gets the other properties. */
export function Deferred({ page, ...properties }) {
  load();
  if (loaded.value === null) return html`<${Note} tone="bad">${FAILED}<//>`;
  return loaded.value ? html`<${loaded.value[page]} ...${properties} />` : html`<${Loading} />`;
}

export async function create(kind, namespace) {
  if (await load()) loaded.value.create(kind, namespace);
  else say(FAILED, "bad");
}
