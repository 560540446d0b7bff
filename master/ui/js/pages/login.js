// The first page: a token, or what the browser shows of itself.
import { html, useState } from "../../vendor/preact.js";
import { logIn } from "../login.js";
import { notice } from "../session.js";

export function Connecting() {
  return html`<main class="login"><p role="status">Connecting…</p></main>`;
}

export function Login() {
  const [failed, setFailed] = useState("");
  const [busy, setBusy] = useState(false);

  async function enter(token) {
    setBusy(true);
    setFailed("");
    try {
      await logIn(token);
    } catch (error) {
      const unknown = token ? "This token is not valid here, or it has expired." : "This browser presented no certificate that the cluster knows.";
      setFailed(error.code === 401 ? unknown : error.message);
      setBusy(false);
    }
  }

  function submit(event) {
    event.preventDefault();
    const token = new FormData(event.currentTarget).get("token").trim();
    if (token) enter(token);
    else setFailed("Paste a token first.");
  }

  return html`<main class="login">
    <img src="icon.svg" alt="" width="44" height="44" />
    <h1>Kybern</h1>
    <form onSubmit=${submit}>
      <label for="token">Token</label>
      <input id="token" name="token" type="password" autocomplete="off" spellcheck=${false} autofocus />
      <button class="primary" disabled=${busy}>Log in</button>
    </form>
    ${(failed || notice.value) && html`<p class="note bad" role="alert">${failed || notice.value}</p>`}
    <p><code>kybern dashboard</code> prints a token. So does <code>kubectl create token NAME</code> for a service account.</p>
    <p><button disabled=${busy} onClick=${() => enter("")}>Use this browser’s certificate</button></p>
  </main>`;
}
