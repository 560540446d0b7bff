// Follows every link of the dashboard and presses every button, for one object of each kind. It runs in the page.
// Writes to objects become dry runs, which are authorized and admitted as real ones are, and leave the objects for the next role.
async () => {
  const FORBIDDEN = /forbidden|No access|cannot (get|list|watch|create|patch|update|delete) /i;
  const TIMEOUT = 90_000;
  const all = (selector) => [...document.querySelectorAll(selector)];
  const [visited, pressed, refusals] = [new Set(), new Set(), new Set()];
  let step = "";
  let pending = 0;

  const fetchReally = window.fetch;
  window.fetch = async (path, request) => {
    const url = new URL(path, location.href);
    if (request?.method && request.method !== "GET" && url.pathname.startsWith("/api") && !url.pathname.endsWith("reviews")) {
      url.searchParams.set("dryRun", "All");
      if (request.method === "DELETE") request.body = JSON.stringify({ ...JSON.parse(request.body), dryRun: ["All"] });
    }
    pending += 1;
    try {
      const answer = await fetchReally(url, request);
      const text = await answer.clone().text();
      if (answer.status === 403) refusals.add(`${step}: ${text}`);
      return answer;
    } finally {
      pending -= 1;
    }
  };

  /** Wait until nothing loads. An answer is drawn in one frame, and the requests that follow from it start after the next. */
  async function settle() {
    const end = Date.now() + TIMEOUT;
    for (let calm = 0; calm < 3; calm = pending || all(".loading").some((note) => !note.closest(".logs")) ? 0 : calm + 1) {
      if (Date.now() > end) throw new Error(`${step} does not finish loading: ${document.body.innerText.slice(-500)}`);
      await new Promise((done) => requestAnimationFrame(() => setTimeout(done)));
    }
    for (const note of all(".note, .sayings, dialog .output")) if (FORBIDDEN.test(note.textContent)) refusals.add(`${step}: ${note.textContent}`);
  }

  /** What a page has in common with those of other objects of its kind. */
  function sortOf(address) {
    const [path, query] = address.slice(2).split("?");
    return [...path.split("/").slice(0, 2), new URLSearchParams(query).get("tab")].filter(Boolean).join(" ");
  }

  async function press(button, label) {
    pressed.add((step = label));
    button.click();
    await settle();
  }

  /** Say yes to a dialog, and to those that follow. A form that is refused stays open. */
  async function confirm(label) {
    for (let depth = 0; depth < 3; depth += 1) {
      const button = all("dialog :is(footer, tbody) button:enabled").at(-1);
      if (!button || pressed.has(`${label} > ${button.textContent}`)) break;
      for (const box of all("dialog input[type=checkbox][required]")) box.checked = true;
      await press(button, `${label} > ${button.textContent}`);
    }
    const cross = document.querySelector("dialog [aria-label=Close]");
    if (cross) await press(cross, "close a dialog");
  }

  /** Some buttons are disabled until the text has changed, and others discard the change. */
  async function edit() {
    const area = document.querySelector("main textarea:not([readonly])");
    if (!area || area.value.includes("crawled-")) return;
    area.value = area.value.replace(/^metadata:\n/m, "$&  generateName: crawled-\n");
    area.dispatchEvent(new Event("input"));
    await settle();
  }

  function labelOf(button, sort) {
    const text = button.getAttribute("aria-label") ?? button.textContent.trim();
    if (button.closest("thead")) return "sort a table";
    // The bar of an object is the same on all its tabs.
    return `${button.closest(".object-bar") ? sort.split(" ", 2).join(" ") : button.closest("main") ? sort : "frame"}: ${text}`;
  }

  const queue = new Map([["#/", ""]]);
  for (const [address, sort] of queue) {
    if (visited.has(sort)) continue;
    step = location.hash = address;
    await settle();
    // An event may lead to an object that is gone, whose page does not stand for its kind.
    if (!/There is no .* \(any more\)/.test(document.querySelector("main").textContent)) visited.add(sort);
    // For a user of one namespace, an object in another one is a case of its own.
    for (const link of all("a[href^='#/']")) {
      const to = link.getAttribute("href");
      const isForeign = /^#\/(show|application)\/[^/]+\/(?!default\/|-\/)/.test(to) && !document.querySelector(".namespace option[value='']");
      queue.set(to, sortOf(to) + (isForeign ? " elsewhere" : ""));
    }
    await edit();
    const isNew = (button) => button.textContent !== "Log out" && !pressed.has(labelOf(button, sort));
    for (let button; (button = all("button:enabled").find(isNew)); ) {
      const label = labelOf(button, sort);
      await press(button, label);
      await confirm(label);
      await edit();
    }
  }
  return { visited: [...visited], pressed: [...pressed], refusals: [...refusals] };
}
