// Where the page begins: the login, or everything else.
import { html, render } from "../vendor/preact.js";
import { closeAll } from "./lists.js";
import { resume } from "./login.js";
import { Shell } from "./pages/shell.js";
import { Connecting, Login } from "./pages/login.js";
import { closeDialog } from "./parts/dialog.js";
import { user } from "./session.js";

function Page() {
  return user.value ? html`<${Shell} />` : html`<${Login} />`;
}

user.subscribe((current) => {
  if (current) return;
  closeAll();
  closeDialog();
});
render(html`<${Connecting} />`, document.body);
await resume();
render(html`<${Page} />`, document.body);
